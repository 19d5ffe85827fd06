"""Commands on the mounts of Vault's API."""

from qkms_node.ledger.command import Mutation
from qkms_node.ledger.facts import Facts, Restore, Room, Safeguard


class EnableMount(Mutation, frozen=True, tag="enable_mount"):
    """Adds a mount. `shown`: as in MountRecord."""

    mount_path: str
    shown: dict[str, str]

    FACTS = Facts(since=9, room=Room.REQUEST, restore=Restore.UNDONE, safeguard=Safeguard.NONE, detail=("shown",))


class TuneMount(Mutation, frozen=True, tag="tune_mount"):
    """Changes the given settings of a mount. An empty value in `shown` removes its setting."""

    mount_path: str
    shown: dict[str, str]
    disable_upsert: bool | None = None

    FACTS = Facts(
        since=9,
        room=Room.REQUEST,
        restore=Restore.UNDONE,
        safeguard=Safeguard.NONE,
        detail=("shown", "disable_upsert"),
    )


class DisableMount(Mutation, frozen=True, tag="disable_mount"):
    """Removes a mount's record. Its keys have been deleted before, each by its own command."""

    mount_path: str

    FACTS = Facts(since=9, room=Room.WITHDRAWAL, restore=Restore.MAY_RESTRICT, safeguard=Safeguard.NONE, detail=())
