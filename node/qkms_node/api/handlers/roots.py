"""Implements the methods of ClusterService for seals, recovery and backups."""

from collections.abc import AsyncGenerator

from qkms.crypto.kem import HybridPublicKey
from qkms.crypto.passphrase import Argon2Parameters
from qkms.errors import CryptoError
from qkms.v1 import cluster_pb2 as pb
from qkms.v1.common_pb2 import ResponseHeader
from qkms_node.api.caller import Caller
from qkms_node.api.convert import fields
from qkms_node.api.convert.header import Headers, mutation_request
from qkms_node.api.convert.mapping import timestamp
from qkms_node.api.operations import Handlers, read, write
from qkms_node.errors import InvalidField
from qkms_node.ledger.commands import SetRecovery
from qkms_node.service.cluster.backup import MESSAGE_BYTES, Backup, BackupKey
from qkms_node.service.cluster.restore import Restore
from qkms_node.service.cluster.status import Cluster
from qkms_node.service.freshness import LINEARIZABLE, STALE_OK
from qkms_node.service.proposer import request as make_request
from qkms_node.service.root_epochs.node_seal import NodeSeal, SealView
from qkms_node.service.root_epochs.recovery import Recovery

MAX_SECRET_BYTES = 4096


def seal_status(view: SealView) -> pb.SealStatus:
    """Converts the seal status of a node."""
    return pb.SealStatus(
        mode=view.mode,
        sealed=view.sealed,
        reason=view.reason,
        needs_secret=view.needs_secret,
        stored=view.stored,
    )


class SealMethods(Handlers):
    """Seal and Unseal."""

    _sealing: NodeSeal
    _headers: Headers

    @write("seal.seal", urgent=True)
    async def Seal(self, caller: Caller, request: pb.SealRequest) -> pb.SealResponse:
        changed = await self._sealing.seal(caller.principal, request.even_if_last)
        return pb.SealResponse(
            header=self._headers.make(STALE_OK), seal=seal_status(self._sealing.view()), changed=changed
        )

    @write("seal.unseal")
    async def Unseal(self, caller: Caller, request: pb.UnsealRequest) -> pb.UnsealResponse:
        if len(request.secret) > MAX_SECRET_BYTES:
            raise InvalidField("secret", f"has {len(request.secret)} bytes; the maximum is {MAX_SECRET_BYTES}")
        changed = await self._sealing.unseal(caller.principal, request.secret)
        return pb.UnsealResponse(
            header=self._headers.make(STALE_OK), seal=seal_status(self._sealing.view()), changed=changed
        )


class RecoveryMethods(Handlers):
    """GetRecovery, SetRecovery, OpenRecovery."""

    _recovery: Recovery
    _cluster: Cluster
    _headers: Headers

    @read("recovery.get")
    async def GetRecovery(self, caller: Caller, request: pb.GetRecoveryRequest) -> pb.GetRecoveryResponse:
        view = self._recovery.get(caller.principal)
        response = pb.GetRecoveryResponse(
            header=self._headers.make(STALE_OK),
            roots=[pb.RecoverableRoot(epoch=e, sealed=s) for e, s in sorted(view.sealed_roots.items())],
            cluster_id=self._cluster.config.cluster.id,
        )
        if view.recovery is not None:
            response.recovery.CopyFrom(
                pb.RecoveryKey(
                    set_id=view.recovery.set_id,
                    threshold=view.recovery.threshold,
                    share_count=view.recovery.share_count,
                    public_key=pb.HybridPublicKey(
                        mlkem=view.recovery.mlkem_public, x25519=view.recovery.x25519_public
                    ),
                    create_time=timestamp(view.recovery.create_ms),
                )
            )
        if view.node_key is not None:
            response.node_key.CopyFrom(pb.HybridPublicKey(mlkem=view.node_key.mlkem, x25519=view.node_key.x25519))
        return response

    @write("recovery.set")
    async def SetRecovery(self, caller: Caller, request: pb.SetRecoveryRequest) -> pb.SetRecoveryResponse:
        wanted = request.recovery
        command = SetRecovery(
            request=mutation_request(caller.principal, request),
            set_id=_set_id("recovery.set_id", wanted.set_id),
            expected_set=request.expected_set_id,
            threshold=wanted.threshold,
            share_count=wanted.share_count,
            mlkem_public=wanted.public_key.mlkem,
            x25519_public=wanted.public_key.x25519,
        )
        outcome = await self._recovery.set(command)
        return pb.SetRecoveryResponse(header=self._headers.make(), replayed=outcome.replayed)

    @write("recovery.open")
    async def OpenRecovery(self, caller: Caller, request: pb.OpenRecoveryRequest) -> pb.OpenRecoveryResponse:
        sealed = {root.epoch: root.sealed for root in request.roots}
        held = await self._recovery.open(caller.principal, _set_id("set_id", request.set_id), sealed)
        return pb.OpenRecoveryResponse(header=self._headers.make(STALE_OK), open_epochs=held)


class BackupMethods(Handlers):
    """Backup and RestoreBackup."""

    _backup: Backup
    _restore: Restore
    _headers: Headers

    @read("backup.save", cost=lambda _: MESSAGE_BYTES)
    async def Backup(self, caller: Caller, request: pb.BackupRequest) -> AsyncGenerator[pb.BackupResponse]:
        if request.HasField("passphrase"):
            key = _passphrase_key(request.passphrase)
        else:
            set_id = _set_id("recovery_set_id", request.recovery_set_id)
            key = self._backup.recovery_key(caller.principal, set_id)
        header: ResponseHeader | None = None
        async for data, last in self._backup.save(caller.principal, key):
            first = header is None
            header = header or self._headers.make(LINEARIZABLE)
            yield pb.BackupResponse(header=header if first else None, data=data, last=last)

    @write("backup.restore")
    async def RestoreBackup(self, caller: Caller, request: pb.RestoreBackupRequest) -> pb.RestoreBackupResponse:
        restore_id = fields.restore_id(request.restore_id)
        # Only the last part changes keys, so the restore_id identifies the request.
        identity = make_request(restore_id, caller.principal, "RestoreBackup", restore_id.encode())
        restored = await self._restore.take(
            identity, restore_id, request.sealed_file_key, request.offset, request.data, request.last
        )
        return pb.RestoreBackupResponse(
            header=self._headers.make(),
            next_offset=restored.next_offset,
            key_count=restored.key_count,
            epochs=restored.epochs,
        )


def _passphrase_key(message: pb.PassphraseBackupKey) -> BackupKey:
    derivation = message.derivation
    try:
        Argon2Parameters(derivation.salt, derivation.memory_kib, derivation.passes, derivation.lanes)
        public = HybridPublicKey(message.public_key.mlkem, message.public_key.x25519)
    except CryptoError as error:
        raise InvalidField("passphrase", str(error)) from error
    return BackupKey(public, "", derivation)


def _set_id(field: str, value: str) -> str:
    if len(value) != 16 or not set(value) <= set("0123456789abcdef"):
        raise InvalidField(field, "must be 16 hexadecimal digits")
    return value
