"""Attaches the records of KMIP objects to keys, and keeps the objects' names unique.

Whether two objects may have the same name depends on the policy, which rules do not evaluate. So the proposer
checks the objects that already have the name, and puts the revision that it saw into the command. The rule refuses
if an object with that name was created or changed after this revision. Of two clients that claim a name at once,
only the first therefore succeeds.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from qkms_node.ledger.keys.numbers import first_number
from qkms_node.ledger.keys.records import KeyRecord, VersionState
from qkms_node.ledger.kmip import labels
from qkms_node.ledger.kmip.records import KmipRecord, Name
from qkms_node.ledger.records import EventType
from qkms_node.ledger.state import Refusal, State

ENDED = frozenset({VersionState.DESTROYED, VersionState.DESTROY_SCHEDULED, VersionState.PRE_ACTIVATION})
"""The states in which an object counts as gone, because a client can get no key from it.

PRE_ACTIVATION is among them. It means that a Register was interrupted, so its client never got the identifier.
"""
SHARED_NAMES = frozenset({"Symmetric Key", "Secret Data", "Private Key", "Public Key", "Opaque Object"})
"""PyKMIP gives these to all objects that its caller leaves unnamed, so they need not be unique."""
NAME_UNCHECKED = "name_unchecked"
"""In the metadata of a refusal: the proposer must judge the holders of the name again."""


def list_holders(state: State, name: str) -> list[KeyRecord]:
    """Returns the objects that have a name, destroyed ones included."""
    return select_holders([state.keys[uid] for uid in state.keys.objects.find([name.encode()])], name)


def select_holders(candidates: Iterable[KeyRecord], name: str) -> list[KeyRecord]:
    """Returns those of the objects that have a name."""
    keys = [key for key in candidates if name in list_names(key)]
    # In labels, a name moves when the successor is created, even if the ReKey is interrupted after that.
    replaced = {(key.labels.get(labels.REPLACES), key.creator) for key in keys}
    return [key for key in keys if key.kmip or (key.key_id, key.creator) not in replaced]


def list_names(key: KeyRecord) -> list[str]:
    """Returns the names of an object."""
    return [name.value for name in key.kmip.names] if key.kmip else [labels.read_name(key.labels)]


def exists(state: State, key: KeyRecord) -> bool:
    """Whether an object has not been destroyed, and so keeps others from taking its names."""
    version = state.versions.get((key.key_id, first_number(state, key.key_id)))
    return version is not None and version.state not in ENDED


def is_destroyed(state: State, key: KeyRecord) -> bool:
    """Whether a key is an object that was destroyed after it had been in use."""
    if not labels.is_object(key):
        return False
    version = state.versions.get((key.key_id, first_number(state, key.key_id)))
    return version is not None and version.state in ENDED and bool(version.activate_ms)


def require_names_checked(state: State, names: Iterable[Name], revision: int) -> None:
    """Refuses with KEY_EXISTS if an object with one of the names was created or changed after `revision`."""
    for name in names:
        holders = () if name.value in SHARED_NAMES else list_holders(state, name.value)
        if any(key.revision > revision and exists(state, key) for key in holders):
            raise Refusal("KEY_EXISTS", f"another object took the name {name.value!r}", **{NAME_UNCHECKED: True})


def add_object(state: State, key: KeyRecord, record: KmipRecord, names_checked: int) -> KeyRecord:
    """Returns a new key with its KMIP record attached.

    If the object replaces another, as in a ReKey, the old object loses its names, and the new one inherits its
    creator. This function refuses before it changes anything, but it does store the old object. So call it after
    all other checks.
    """
    require_names_checked(state, record.names, names_checked)
    if record.replaces:
        old = state.key(record.replaces)
        try:
            previous = replace(labels.read_record(old), names=(), replaced_by=key.key_id)
        except labels.DamagedLabels as error:
            raise Refusal("INVALID_FIELD", f"keys/{old.key_id} has damaged labels: {error}") from None
        store_record(state, old, previous)
        key = replace(key, creator=old.creator or key.creator)
    return _attach(key, record)


def store_record(state: State, key: KeyRecord, record: KmipRecord) -> None:
    """Stores an object with a changed record, at the next revision."""
    changed = _attach(key, replace(record, change_s=state.time_ms // 1000))
    state.keys[key.key_id] = replace(changed, revision=state.revision + 1)
    state.emit(EventType.KEY_UPDATED, f"keys/{key.key_id}")


def _attach(key: KeyRecord, record: KmipRecord) -> KeyRecord:
    exportable = key.exportable and record.restrictions.extractable and record.has_value
    return replace(key, kmip=record, labels=labels.relabel(key.labels, record), exportable=exportable)
