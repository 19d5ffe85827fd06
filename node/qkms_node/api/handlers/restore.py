"""The methods of ClusterService that restore a backup, or some of its key versions."""

from collections.abc import Sequence
from itertools import islice

from qkms.v1 import cluster_pb2 as pb
from qkms_node.api.caller import Caller
from qkms_node.api.convert import fields
from qkms_node.api.convert.header import Headers
from qkms_node.api.operations import Handlers, read, write
from qkms_node.errors import InvalidField
from qkms_node.service.ledger.proposer import make_request
from qkms_node.service.restore.commit import Restore
from qkms_node.service.restore.preparation import Preparation
from qkms_node.service.restore.recovery import VersionRecovery, Wanted

MAX_NAMES = 1_000


class RestoreHandlers(Handlers):
    """Prepares and commits restores."""

    SERVICE = "ClusterService"

    def __init__(
        self, preparation: Preparation, restore: Restore, recovery: VersionRecovery, headers: Headers
    ) -> None:
        self._preparation = preparation
        self._restore = restore
        self._recovery = recovery
        self._headers = headers

    @read("backup.restore")
    async def PrepareRestore(self, caller: Caller, request: pb.PrepareRestoreRequest) -> pb.PrepareRestoreResponse:
        if request.part.prepared:
            raise InvalidField("part.prepared", "is only for RestoreBackup")
        restore_id = fields.uuid_text("part.restore_id", request.part.restore_id)
        response = await self._preparation.prepare(caller.principal, caller.certificate_id, restore_id, request)
        response.header.CopyFrom(self._headers.make())
        return response

    @write("backup.restore")
    async def RestoreBackup(self, caller: Caller, request: pb.RestoreBackupRequest) -> pb.RestoreBackupResponse:
        restore_id = fields.restore_id(request.restore_id)
        if not request.prepared:
            raise InvalidField("prepared", "must be true; send the backup with PrepareRestore first")
        if request.data or request.offset or request.last or request.sealed_file_key:
            raise InvalidField("prepared", "allows no other field than restore_id")
        # Only the last part changes keys, so the restore_id identifies the request.
        identity = make_request(restore_id, caller.principal, "RestoreBackup", restore_id.encode())
        restored = await self._restore.step(identity)
        return pb.RestoreBackupResponse(
            header=self._headers.make(),
            parts_left=restored.parts_left,
            key_count=restored.key_count,
            epochs=restored.epochs,
            versions_left=restored.versions_left,
            unrecovered=[
                pb.RestoreFinding(name=name, text=text)
                for name, text in islice(restored.unrecovered.items(), MAX_NAMES)
            ],
        )

    @write("backup.restore", "keys.import", "keys.create")
    async def RecoverVersions(
        self, caller: Caller, request: pb.RecoverVersionsRequest
    ) -> pb.RecoverVersionsResponse:
        request_id = fields.request_id(request.request_id)
        restore_id = fields.restore_id(request.restore_id)
        identity = make_request(request_id, caller.principal, "RecoverVersions", request.SerializeToString())
        versions = await self._recovery.recover(
            identity,
            restore_id,
            _parse_names(request.names),
            replace_destroyed=request.replace_destroyed,
            skip_missing=request.skip_missing,
            dry_run=request.dry_run,
        )
        return pb.RecoverVersionsResponse(header=self._headers.make(), versions=versions)


def _parse_names(names: Sequence[str]) -> Wanted:
    if not 0 < len(names) <= MAX_NAMES:
        raise InvalidField("names", f"must be 1 to {MAX_NAMES} keys or versions")
    numbers: dict[str, list[int]] = {}
    for key_id, number in (fields.version_name("names", name) for name in names if "/versions/" in name):
        numbers.setdefault(key_id, []).append(number)
    return {**numbers, **{fields.key_name("names", name): None for name in names if "/versions/" not in name}}
