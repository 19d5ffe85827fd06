"""The methods of ClusterService for backups."""

from collections.abc import AsyncGenerator

from qkms.crypto.kem import HybridPublicKey, validate_public_key
from qkms.crypto.passphrase import Argon2Parameters
from qkms.crypto.recovery import SECRET_BYTES
from qkms.errors import CryptoError
from qkms.v1 import cluster_pb2 as pb
from qkms.v1.common_pb2 import ResponseHeader
from qkms_node.api.caller import Caller
from qkms_node.api.convert.header import Headers
from qkms_node.api.handlers.roots import parse_set_id
from qkms_node.api.operations import Handlers, read
from qkms_node.errors import InvalidField
from qkms_node.service.backups.capture import MESSAGE_BYTES, Backup, PassphraseKey


class BackupHandlers(Handlers):
    """Saves backups."""

    SERVICE = "ClusterService"

    def __init__(self, backup: Backup, headers: Headers) -> None:
        self._backup = backup
        self._headers = headers

    @read("backup.save", "backup.save_to_recovery_key", cost=lambda _: MESSAGE_BYTES, when_superseded=True)
    async def Backup(self, caller: Caller, request: pb.BackupRequest) -> AsyncGenerator[pb.BackupResponse]:
        key: PassphraseKey | str = ""
        if request.HasField("passphrase"):
            key = _passphrase_key(request.passphrase)
        elif not request.current_recovery_key:
            key = parse_set_id("recovery_set_id", request.recovery_set_id)
        header: ResponseHeader | None = None
        pieces = self._backup.save(
            caller.principal, key, caller.address, allow_superseded=request.allow_superseded
        )
        async for data, signature in pieces:
            first = header is None
            header = header or self._headers.make(self._backup.consistency)
            yield pb.BackupResponse(
                header=header if first else None, data=data, last=signature is not None, signature=signature or b""
            )


def _passphrase_key(message: pb.PassphraseBackupKey) -> PassphraseKey:
    derivation = message.derivation
    try:
        Argon2Parameters(derivation.salt, derivation.memory_kib, derivation.passes, derivation.lanes)
        public = HybridPublicKey(message.public_key.mlkem, message.public_key.x25519)
    except CryptoError as error:
        raise InvalidField("passphrase", str(error)) from error
    try:
        validate_public_key(public)
    except CryptoError as error:
        raise InvalidField("passphrase.public_key", str(error)) from error
    if len(message.secret) not in (0, SECRET_BYTES):
        raise InvalidField("passphrase.secret", f"has {len(message.secret)} bytes; it must have {SECRET_BYTES}")
    return PassphraseKey(public, derivation, message.secret)
