"""The methods of ClusterService that restore a backup."""

from qkms.v1 import cluster_pb2 as pb
from qkms_node.api.caller import Caller
from qkms_node.api.convert import fields
from qkms_node.api.convert.header import Headers
from qkms_node.api.operations import Handlers, read, write
from qkms_node.errors import InvalidField
from qkms_node.service.ledger.proposer import make_request
from qkms_node.service.restore.commit import Restore
from qkms_node.service.restore.preparation import Preparation


class RestoreHandlers(Handlers):
    """Prepares and commits restores."""

    SERVICE = "ClusterService"

    def __init__(self, preparation: Preparation, restore: Restore, headers: Headers) -> None:
        self._preparation = preparation
        self._restore = restore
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
        if request.prepared and (request.data or request.offset or request.last or request.sealed_file_key):
            raise InvalidField("prepared", "allows no other field than restore_id")
        # Only the last part changes keys, so the restore_id identifies the request.
        identity = make_request(restore_id, caller.principal, "RestoreBackup", restore_id.encode())
        restored = await self._restore.process_part(identity, request)
        return pb.RestoreBackupResponse(
            header=self._headers.make(),
            next_offset=restored.next_offset,
            parts_left=restored.parts_left,
            key_count=restored.key_count,
            epochs=restored.epochs,
        )
