"""Selections of many keys, and what a change has done to them; see `Client.rotate_keys`."""

from collections.abc import Mapping, Set
from dataclasses import field

from qkms_client.errors import QkmsError
from qkms_client.types import Key
from qkms_client.types.frozen import frozen
from qkms_client.types.retirement import Retirement


@frozen
class KeySelection:
    """The keys that meet all given conditions, among those that the caller may list.

    Keys that await their erasure are never selected. A selection without a condition raises ValueError, and so
    does an empty prefix or label, because an unset variable must not select every key.

    Attributes:
        prefix: The beginning of their ids.
        labels: The labels that they must all have.
        overdue: Selects the keys whose automatic rotation has waited for over ten minutes.
        everything: Selects all keys. It excludes the conditions above.
        among: Narrows the selection to these ids, such as those that a user has confirmed.
    """

    prefix: str | None = None
    labels: Mapping[str, str] = field(default_factory=dict)
    overdue: bool = False
    everything: bool = False
    among: Set[str] | None = None

    def __post_init__(self) -> None:
        if self.prefix == "" or not all((*self.labels, *self.labels.values())):
            raise ValueError("the prefix or a label of the selection is empty")
        if bool(self.prefix or self.labels or self.overdue) == self.everything:
            raise ValueError("select keys either by prefix, labels or overdue, or with everything=True")


@frozen
class KeyResult:
    """What a change of many keys has done to one of them.

    Attributes:
        key: The key after the change. Its `replayed` is set if an earlier run with this request id has made the
            change. After an error or a retirement, it is the key as it was listed.
        retirements: For `retire_older_versions`, the progress of each version.
    """

    key: Key
    error: QkmsError | None = None
    retirements: tuple[Retirement, ...] = ()


@frozen
class SelectionResult:
    """The result of a change of many keys. Check `failures`, because no key's failure raises an error.

    Attributes:
        request_id: A run with this id, within 24 hours, repeats only what has not taken effect.
        done: The number of keys that have the change, from this run or an earlier one.
        failures: The error of each other key, by its id.
    """

    request_id: str
    done: int
    failures: dict[str, QkmsError]
