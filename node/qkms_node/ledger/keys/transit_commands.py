"""Commands on keys that only Vault's API has. Times are in milliseconds."""

from qkms_node.ledger.command import Mutation
from qkms_node.ledger.facts import Facts, Restore, Room, Safeguard
from qkms_node.ledger.keys.commands import KeyChanges


class ConfigureKey(Mutation, frozen=True, tag="configure_key"):
    """Changes the settings of a key of Vault's API, by Vault's rules.

    `exportable` and `allow_plaintext_backup` can only be turned on. False leaves them as they are.
    """

    key_id: str
    changes: KeyChanges
    exportable: bool = False
    allow_plaintext_backup: bool = False

    FACTS = Facts(
        since=9,
        room=Room.REQUEST,
        restore=Restore.DEFENCE,
        safeguard=Safeguard.CHECKED,
        detail=("changes", "exportable", "allow_plaintext_backup"),
    )


class TrimKey(Mutation, frozen=True, tag="trim_key"):
    """Schedules the erasure of all versions below `min_available` after `grace_ms`."""

    key_id: str
    min_available: int
    grace_ms: int

    FACTS = Facts(
        since=9,
        room=Room.WITHDRAWAL,
        restore=Restore.UNDONE,
        safeguard=Safeguard.CHECKED,
        detail=("min_available", "grace_ms"),
    )


class SetCertificateChain(Mutation, frozen=True, tag="set_certificate_chain"):
    """Stores a chain of certificates, in PEM, with a version.

    `public_key` is the key that the first certificate certifies. The command is refused unless it is the
    version's.
    """

    key_id: str
    version: int
    public_key: bytes
    chain: str

    FACTS = Facts(since=9, room=Room.REQUEST, restore=Restore.UNDONE, safeguard=Safeguard.NONE, detail=())


class DiscardKey(Mutation, frozen=True, tag="discard_key"):
    """Frees a key's name at once, and erases the key after `grace_ms`.

    `with_mount`: its mount is being disabled, by a caller that could set `deletion_allowed`.
    """

    key_id: str
    grace_ms: int
    with_mount: bool = False

    FACTS = Facts(
        since=9, room=Room.WITHDRAWAL, restore=Restore.UNDONE, safeguard=Safeguard.CHECKED, detail=("grace_ms",)
    )


class RecoverKey(Mutation, frozen=True, tag="recover_key"):
    """Gives the key that was discarded at `delete_ms` its name back."""

    key_id: str
    delete_ms: int

    FACTS = Facts(
        since=9, room=Room.REQUEST, restore=Restore.UNDONE, safeguard=Safeguard.NONE, detail=("delete_ms",)
    )


class PurgeKey(Mutation, frozen=True, tag="purge_key"):
    """Erases the key that was discarded at `delete_ms` before its grace period ends."""

    key_id: str
    delete_ms: int

    FACTS = Facts(
        since=9, room=Room.WITHDRAWAL, restore=Restore.UNDONE, safeguard=Safeguard.NONE, detail=("delete_ms",)
    )
