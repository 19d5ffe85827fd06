"""The mounts of Vault's API."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from qkms.key_ids import is_mount
from qkms_node.api.caller import Caller
from qkms_node.api.convert.header import single_request
from qkms_node.api.operations import Audited, Handlers, read, write
from qkms_node.errors import InvalidField
from qkms_node.ledger.commands import EnableMount, TuneMount
from qkms_node.ledger.keys.records import KeyRecord
from qkms_node.ledger.mounts.records import MountRecord
from qkms_node.service.keys.mounts import Mounts

__all__ = ["KeyRecord", "MountRecord"]  # for the frontend

PAGE = 1_000


@dataclass(frozen=True)
class MountRequest:
    """A request for the mount `name`, which is `mounts/PATH`. The other fields are changes to its MountRecord."""

    name: str
    shown: dict[str, str] = field(default_factory=dict)
    disable_upsert: bool | None = None


@dataclass(frozen=True)
class KeysRequest:
    """A request for one page of the keys in the mount `name`.

    Attributes:
        after: The name of the key after which the page begins.
        deleted: Whether to list the deleted keys that can be recovered, instead of the existing ones.
    """

    name: str
    after: str = ""
    deleted: bool = False


class MountHandlers(Handlers):
    """Finds, lists and changes mounts."""

    def __init__(self, mounts: Mounts) -> None:
        self._mounts = mounts

    def choose(self, paths: Sequence[str]) -> str:
        """The mount among `paths` that a request means, as far as this node knows; empty if there is none."""
        return self._mounts.choose(paths)

    @read(name="mounts/find", audited=Audited.REFUSALS)
    async def find(self, caller: Caller, request: Sequence[str]) -> str:
        """Like `choose`, but on the cluster's current state, which it confirms with the quorum.

        It tells only whether a mount exists, and so needs no permission.
        """
        return await self._mounts.choose_exactly(request)

    @read("keys.get", name="mounts/read")
    async def get(self, caller: Caller, request: MountRequest) -> MountRecord:
        return await self._mounts.get(caller.principal, _read_path(request.name))

    @read("keys.list", name="mounts/list")
    async def list_mounts(self, caller: Caller, request: None) -> list[MountRecord]:
        return await self._mounts.list_mounts(caller.principal)

    @read("keys.list", name="KeyService/ListKeys")
    async def list_keys(self, caller: Caller, request: KeysRequest) -> list[KeyRecord]:
        """Returns up to PAGE keys."""
        path = _read_path(request.name)
        return await self._mounts.list_keys(caller.principal, path, request.after, PAGE, deleted=request.deleted)

    @write("keys.create", name="mounts/enable")
    async def enable(self, caller: Caller, request: MountRequest) -> None:
        path = _read_path(request.name)
        await self._mounts.enable(EnableMount(single_request(caller.principal), path, request.shown))

    @write("keys.update", name="mounts/tune")
    async def tune(self, caller: Caller, request: MountRequest) -> None:
        identity = single_request(caller.principal)
        path = _read_path(request.name)
        await self._mounts.tune(TuneMount(identity, path, request.shown, request.disable_upsert))

    @write("keys.delete", name="mounts/disable")
    async def disable(self, caller: Caller, request: MountRequest) -> bool:
        """Disables a mount. Returns whether keys are left in it, which can happen in the default mount."""
        return await self._mounts.disable(single_request(caller.principal), _read_path(request.name))


def _read_path(name: str) -> str:
    path = name.removeprefix("mounts/")
    if not is_mount(path):
        raise InvalidField(
            "path",
            f'cannot mount "{path[:80]}/": a mount has up to 128 letters, digits and . _ - /, with no . or - '
            "at the ends of a part; it is not below sys, auth, identity or cubbyhole, nor transit with capitals",
        )
    return path
