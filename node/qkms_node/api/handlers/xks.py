"""Operations for AWS KMS, whose keys keep their material in this cluster (External Key Store Proxy API)."""

import secrets
from collections.abc import Sequence
from dataclasses import dataclass

from qkms.v1 import key_pb2
from qkms_node.access.aws_callers import has_rule, require_caller
from qkms_node.access.guard import Guard
from qkms_node.api.caller import Caller
from qkms_node.api.handlers.keys import KeyHandlers
from qkms_node.api.operations import Handlers, read
from qkms_node.errors import QkmsError
from qkms_node.service.crypto import xks as cipher
from qkms_node.service.crypto.xks import MessageKeys
from qkms_node.service.fleet import Fleet

CONTEXT = {"purpose": "aws-xks"}


@dataclass(frozen=True, repr=False)
class KeyRequest:
    """A request for a key.

    `on_behalf_of` lists the callers in AWS that the policy must allow too. Each is given as the tuple of its
    names.
    """

    key_id: str
    on_behalf_of: Sequence[tuple[str, ...]]


@dataclass(frozen=True, repr=False)
class EncryptRequest(KeyRequest):
    """`with_integrity`: whether AWS wants the ciphertext data integrity value."""

    plaintext: bytes
    aad: bytes
    with_integrity: bool


@dataclass(frozen=True, repr=False)
class DecryptRequest(KeyRequest):
    """The parts of a ciphertext, and its authenticated data."""

    ciphertext: bytes
    aad: bytes
    metadata: bytes
    nonce: bytes
    tag: bytes


@dataclass(frozen=True, repr=False)
class Encrypted:
    """A ciphertext, and its integrity value if that was requested."""

    parts: cipher.Parts
    integrity: bytes | None = None


class XksHandlers(Handlers):
    """The four methods of the API."""

    def __init__(self, guard: Guard, keys: KeyHandlers, message_keys: MessageKeys, fleet: Fleet) -> None:
        self._guard = guard
        self._keys = keys
        self._message_keys = message_keys
        self._fleet = fleet

    @read("keys.get", name="KeyService/GetKey")
    async def metadata(self, caller: Caller, request: KeyRequest) -> bool:
        """Returns whether the key can encrypt."""
        self._require_callers(request, "keys.get")
        await self._keys.GetKey.handler(caller, key_pb2.GetKeyRequest(name=f"keys/{request.key_id}"))
        return self._message_keys.can_encrypt(request.key_id, CONTEXT)

    @read("crypto.encrypt", name="CryptoService/Encrypt")
    def encrypt(self, caller: Caller, request: EncryptRequest) -> Encrypted:
        """Encrypts under a key that is derived for this message."""
        self._require_callers(request, "crypto.encrypt")
        salt = secrets.token_bytes(cipher.SALT_BYTES)
        nonce = secrets.token_bytes(cipher.NONCE_BYTES)
        key, version = self._message_keys.to_encrypt(caller.principal, request.key_id, CONTEXT, salt)
        parts = cipher.encrypt(key, request.plaintext, request.aad, cipher.metadata(version.version, salt), nonce)
        if not request.with_integrity:
            return Encrypted(parts)
        # Computed before the trial: damage in between then shows, because AWS computes the value again.
        integrity = cipher.integrity(parts, request.aad)
        if cipher.decrypt(key, parts, request.aad) != request.plaintext:
            raise QkmsError("INTERNAL", "the new ciphertext does not decrypt")
        return Encrypted(parts, integrity)

    @read("crypto.decrypt", name="CryptoService/Decrypt")
    def decrypt(self, caller: Caller, request: DecryptRequest) -> bytes:
        """Returns the plaintext."""
        self._require_callers(request, "crypto.decrypt")
        parts = cipher.Parts(request.ciphertext, request.metadata, request.nonce, request.tag)
        try:
            if len(parts.nonce) != cipher.NONCE_BYTES or len(parts.tag) != cipher.TAG_BYTES:
                raise cipher.Altered
            number, salt = cipher.version_and_salt(parts.metadata)
            key = self._message_keys.to_decrypt(caller.principal, request.key_id, number, CONTEXT, salt)
            return cipher.decrypt(key, parts, request.aad)
        except cipher.Altered:
            raise QkmsError(
                "CIPHERTEXT_REJECTED", "the ciphertext or its authenticated data was altered"
            ) from None

    @read(name="xks/health", urgent=True)
    def health(self, caller: Caller, request: None) -> dict[str, str]:
        """Returns the status of each node, unless this one cannot serve keys."""
        return {node: status.name for node, status in self._fleet.list_statuses().items()}

    def is_serving(self) -> bool:
        """Whether `health` would succeed; for load balancers, which have no credential."""
        return self._fleet.serving.serves_keys()

    def is_in_key_store(self, caller: Caller, key_id: str) -> bool:
        """Whether a rule for the credential names the key, which need not exist."""
        actions = (*self.metadata.actions, *self.encrypt.actions, *self.decrypt.actions)
        return any(has_rule(self._guard, caller.principal, action, key_id, CONTEXT) for action in actions)

    def _require_callers(self, request: KeyRequest, action: str) -> None:
        for names in request.on_behalf_of:
            require_caller(self._guard, names, action, request.key_id)
