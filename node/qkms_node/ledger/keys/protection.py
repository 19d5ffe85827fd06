"""How a key is protected, whichever protocol created it: four properties that follow from its record. Pure."""

from enum import IntEnum

from qkms_node.ledger.keys.records import KeyRecord
from qkms_node.ledger.kmip.labels import ACTIVATED, DEACTIVATED, is_object


class Deletion(IntEnum):
    """What it takes to remove a key, besides the permission to delete it."""

    OPEN = 1
    GUARDED = 2
    """The key has Vault's `deletion_allowed=false`.

    A caller that is allowed to change this setting may still replace the key, or delete its mount.
    """
    LOCKED = 3
    """Nothing removes the key or a version until UpdateKey lifts the protection."""


class Rotation(IntEnum):
    """Where the next version of a key can come from."""

    FREE = 1
    BY_IMPORT = 2
    FIXED = 3
    """Nowhere: a KMIP client knows only the first version."""


class Export(IntEnum):
    """How the material of a key can leave the cluster."""

    NEVER = 1
    CAN_BE_ENABLED = 2
    WRAPPED_ONLY = 3
    IN_CLEAR = 4


class Encryption(IntEnum):
    """Whether equal plaintexts give equal ciphertexts."""

    RANDOMIZED = 1
    DETERMINISTIC = 2


def derive_deletion(key: KeyRecord) -> Deletion:
    """How a key is protected from deletion."""
    if not key.deletion_protection:
        return Deletion.OPEN
    return Deletion.GUARDED if key.transit and not key.transit.pinned else Deletion.LOCKED


def derive_rotation(key: KeyRecord) -> Rotation:
    """How a key gets new versions."""
    if is_object(key):
        return Rotation.FIXED
    by_import = key.transit and key.transit.imported and not key.transit.allow_rotation
    return Rotation.BY_IMPORT if by_import or key.partner_id else Rotation.FREE


def derive_export(key: KeyRecord) -> Export:
    """How a key can be exported."""
    if not key.exportable:
        return Export.CAN_BE_ENABLED if key.transit else Export.NEVER
    return Export.WRAPPED_ONLY if key.kmip and key.kmip.restrictions.sensitive else Export.IN_CLEAR


def derive_encryption(key: KeyRecord) -> Encryption:
    """How a key encrypts, if its algorithm does."""
    return Encryption.DETERMINISTIC if key.transit and key.transit.convergent else Encryption.RANDOMIZED


def is_fixed(key: KeyRecord) -> bool:
    """Whether a key has a version, and may get no other."""
    return bool(key.primary) and derive_rotation(key) is Rotation.FIXED


def serves_kmip_client(key: KeyRecord) -> bool:
    """Returns whether a KMIP client depends on the key's first version.

    That holds for every KMIP object with a version. For a key that another protocol has created, it holds from the
    client's Activate until its Revoke.
    """
    is_activated = key.labels.get(ACTIVATED, "0") != "0" and DEACTIVATED not in key.labels
    return bool(key.primary) and (is_activated or is_object(key))


def keep_kmip_marks(key: KeyRecord, labels: dict[str, str]) -> dict[str, str]:
    """Returns the new labels for a key, plus the old ones that record a KMIP client's Activate and Revoke.

    Replacing the labels thus does not drop these two by accident. If `labels` sets one of them, that value wins.
    """
    marks = {name: key.labels[name] for name in (ACTIVATED, DEACTIVATED) if name in key.labels}
    return labels if is_object(key) or not marks else dict(sorted((marks | labels).items()))


def is_guarded(key: KeyRecord) -> bool:
    """Whether only a caller with `keys.update` may remove a key."""
    return derive_deletion(key) is Deletion.GUARDED
