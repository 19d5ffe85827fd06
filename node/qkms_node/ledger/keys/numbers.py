"""The numbers of a key's versions.

The numbers are consecutive, except that each new history skips to its `first_version`. A key may thus have the
versions 1, 2, 3, 86400 and 86401. Each consecutive stretch is a *run*, which begins at 1 or at the `first_version`
of a history.

Imported versions keep their numbers, so their runs can begin anywhere. The key lists those in `run_starts`.
"""

from collections.abc import Iterator
from itertools import pairwise

from qkms_node.keys.algorithms import SIGNATURES
from qkms_node.ledger.keys.commands import CreateKey
from qkms_node.ledger.state import State


def next_number(state: State, key_id: str) -> int:
    """The number of a key's next version; of its first, if the key does not exist yet."""
    key = state.keys.get(key_id)
    return max(state.first_version, key.version_count + 1 if key else 1)


def initial_number(state: State, command: CreateKey) -> int:
    """The number of the version that a key is created with.

    Signing keys of Vault's API start at 1 in every history: clients such as SPIRE accept no other number.
    """
    return 1 if command.transit and command.algorithm in SIGNATURES else state.first_version


def first_number(state: State, key_id: str) -> int:
    """The number of a key's first version, whether or not it exists yet."""
    return next(iterate_numbers(state, key_id), state.first_version)


def iterate_numbers(state: State, key_id: str, after: int = 0) -> Iterator[int]:
    """Yields the numbers of a key's versions above `after`, in ascending order."""
    key = state.keys.get(key_id)
    own = (key.run_starts or ()) if key else ()
    for start, end in pairwise(sorted({*list_run_starts(state), *own, 2**32})):
        for number in range(max(start, after + 1), end):
            if (key_id, number) not in state.versions:
                break
            yield number


def list_run_starts(state: State) -> list[int]:
    """The numbers at which a run of any key's versions can begin, in ascending order."""
    return sorted({1, *(history.first_version for history in state.histories.values())})
