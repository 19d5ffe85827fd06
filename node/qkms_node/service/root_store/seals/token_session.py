"""The session with a PKCS #11 token. Its functions run in the worker process of one `hsm.TokenSeal`.

The key is found by its label. It is created, sensitive and not extractable, only while there is no store yet: a
store whose key is missing must not get a new one silently. The PIN is used to log in and not kept.

Some tokens, such as AWS CloudHSM, accept no IV for AES-GCM. They write their own IV into the given buffer, and
refuse a buffer that is not zero. Before sealed data is returned, the token must unwrap its key once as a test.
"""

import atexit
import hmac
import secrets
from contextlib import suppress
from pathlib import Path
from typing import Any

import pkcs11

from qkms_node.keys.secret import LocalSealKey
from qkms_node.service.root_store.seals.seal import SealError, SealRejected

IV_BYTES, KEY_BYTES, TAG_BYTES = 12, 32, 16
WRAPPED_BYTES = IV_BYTES + KEY_BYTES + TAG_BYTES

_session: "_Session"


def log_in(module: Path, token_label: str, key_label: str, pin: bytes, aad: bytes, may_create_key: bool) -> None:
    """Opens the session of this process, until it exits. Raises SealError."""
    global _session
    _session = _Session(module, token_label, key_label, pin, aad, may_create_key)


def wrap(key: LocalSealKey) -> bytes:
    """Returns the IV and the wrapped key. Raises SealError."""
    return _session.wrap(bytes(key.reveal()))


def unwrap(wrapped: bytes) -> LocalSealKey:
    """The inverse of `wrap`. Raises SealRejected."""
    try:
        return LocalSealKey(_session.unwrap(wrapped))
    except pkcs11.PKCS11Error as error:
        raise rejection(_session.where, error) from None


def describe(module: Path, token_label: str) -> str:
    """Names a token in messages."""
    return f"token {token_label} of {module}"


def rejection(where: str, error: Exception) -> SealRejected:
    """The error for data that a token's key does not open."""
    return SealRejected(
        f"the key of {where} does not open it: {type(error).__name__}; "
        "it was sealed with another key or by another node, or it was altered"
    )


class _Session:
    def __init__(
        self, module: Path, token_label: str, key_label: str, pin: bytes, aad: bytes, may_create_key: bool
    ) -> None:
        self._aad = aad
        self.where = describe(module, token_label)
        try:
            token = pkcs11.lib(str(module)).get_token(token_label=token_label)
            self._session = token.open(rw=True, user_pin=pin.decode())
        except (pkcs11.PKCS11Error, UnicodeDecodeError, RuntimeError) as error:
            # Report only the kind of error: the library's message might repeat the PIN.
            raise _login_error(self.where, error) from None
        atexit.register(self._close)
        self._key = self._find(key_label, may_create_key)
        self.wrap(secrets.token_bytes(KEY_BYTES))  # detects an unsuitable token now, not at the first root

    def _close(self) -> None:
        with suppress(pkcs11.PKCS11Error):
            self._session.close()

    def wrap(self, fresh: bytes) -> bytes:
        """Returns the IV and the wrapped key, after a test that the token can unwrap it. Raises SealError."""
        try:
            wrapped = self._encrypt(fresh)
        except pkcs11.MechanismInvalid as error:
            raise SealError(f"{self.where} lacks AES-GCM, which mode pkcs11 needs; use another token") from error
        except pkcs11.PKCS11Error as error:
            raise SealError(
                f"{self.where} failed to encrypt: {type(error).__name__}; check that the token is present"
            ) from error
        try:
            opens = len(wrapped) == WRAPPED_BYTES and hmac.compare_digest(self.unwrap(wrapped), fresh)
        except pkcs11.PKCS11Error:
            opens = False
        if not opens:
            raise SealError(
                f"{self.where} cannot unwrap what it wrapped: its AES-GCM is not standard; use another token or "
                "another [seal] mode"
            )
        return wrapped

    def _encrypt(self, fresh: bytes) -> bytes:
        """Returns the IV and the wrapped key; empty if the token does not reveal its IV."""
        try:
            return self._encrypt_with(bytearray(secrets.token_bytes(IV_BYTES)), fresh)
        except pkcs11.MechanismInvalid:
            raise
        except pkcs11.PKCS11Error:
            wrapped = self._encrypt_with(bytearray(IV_BYTES), fresh)
            # The IV is still zero: the token hides its IV or uses none, and reusing an IV would expose the keys.
            return wrapped if any(wrapped[:IV_BYTES]) else b""

    def _encrypt_with(self, iv: bytearray, fresh: bytes) -> bytes:
        wrapped = self._key.encrypt(fresh, mechanism=pkcs11.Mechanism.AES_GCM, mechanism_param=self._gcm(iv))
        return bytes(iv) + bytes(wrapped)

    def unwrap(self, wrapped: bytes) -> bytes:
        gcm = self._gcm(bytearray(wrapped[:IV_BYTES]))
        opened = self._key.decrypt(wrapped[IV_BYTES:], mechanism=pkcs11.Mechanism.AES_GCM, mechanism_param=gcm)
        return bytes(opened)

    def _gcm(self, iv: bytearray) -> pkcs11.GCMParams:
        """`iv` must be the buffer passed to the token, which may write to it."""
        return pkcs11.GCMParams(iv, self._aad, 128)  # type: ignore[arg-type]

    def _find(self, label: str, may_create: bool) -> Any:  # the stubs lack a key type that encrypts
        try:
            return self._session.get_key(pkcs11.ObjectClass.SECRET_KEY, pkcs11.KeyType.AES, label=label)
        except pkcs11.NoSuchKey:
            if not may_create:
                raise SealError(
                    f"{self.where} has no AES key {label}, which sealed the root store; use the token that has "
                    "the key, or remove the store to receive the roots from the cluster again"
                ) from None
        except pkcs11.PKCS11Error as error:
            raise SealError(f"{self.where}, key {label}: {type(error).__name__}") from error
        try:
            return self._session.generate_key(
                pkcs11.KeyType.AES,
                256,
                label=label,
                store=True,
                capabilities=pkcs11.MechanismFlag.ENCRYPT | pkcs11.MechanismFlag.DECRYPT,
                template={pkcs11.Attribute.SENSITIVE: True, pkcs11.Attribute.EXTRACTABLE: False},
            )
        except pkcs11.PKCS11Error as error:
            raise SealError(f"{self.where} could not create AES key {label}: {type(error).__name__}") from error


def _login_error(where: str, error: Exception) -> SealError:
    kind = type(error).__name__
    if kind in ("PinIncorrect", "PinInvalid", "PinLenRange", "UnicodeDecodeError"):
        return SealRejected(f"{where} rejected the PIN; tokens lock after a few wrong attempts")
    return SealError(f"{where} cannot be used: {kind}; check [seal] module and token_label, and the token itself")
