"""AES under the key itself, in standard modes, so that whoever holds the key can decrypt without the cluster.

| mode | source | IV | input |
|---|---|---|---|
| GCM | NIST SP 800-38D | 8 to 128 bytes | any; the tag has 12 to 16 bytes |
| CBC | NIST SP 800-38A | 16 bytes | whole blocks, or padded |
| ECB | NIST SP 800-38A | none | whole blocks, or padded |
| key wrap | RFC 3394 | none | at least 16 bytes, a multiple of 8 |
| key wrap with padding | RFC 5649 | none | at least 1 byte |

Native ciphertexts use keys that HMAC derives from the material, so no mode here tells anything about them.
"""

from dataclasses import dataclass
from enum import Enum

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import keywrap
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.padding import ANSIX923, PKCS7

from qkms.crypto.hkdf import Octets
from qkms.errors import CiphertextRejected
from qkms_node.keys.errors import InputRefused
from qkms_node.keys.schemes.scheme import RandomBytes

BLOCK_BYTES = 16
NONCE_BYTES = 12
TAG_BYTES = 16
TAG_SIZES = range(12, 17)
NONCE_SIZES = range(8, 129)
MAX_WRAPPED_BYTES = 8_192
"""Key wrap is slow: it encrypts each 8 bytes six times."""
_SEMIBLOCK_BYTES = 8


class Mode(Enum):
    """Modes of operation."""

    GCM, CBC, ECB, KEY_WRAP, KEY_WRAP_WITH_PADDING = range(5)


class Padding(Enum):
    """Paddings of CBC and ECB."""

    PKCS7 = PKCS7(8 * BLOCK_BYTES)
    ANSI_X923 = ANSIX923(8 * BLOCK_BYTES)


@dataclass(frozen=True)
class Aes:
    """The parameters for encrypting or decrypting one message.

    If `iv` is empty, encryption generates a random one of `iv_bytes` bytes. 0 stands for the mode's usual size.
    """

    mode: Mode
    padding: Padding | None = None
    iv: bytes = b""
    iv_bytes: int = 0
    aad: bytes = b""
    tag_bytes: int = TAG_BYTES

    def lets_caller_choose_blocks(self, plaintext: bytes) -> bool:
        """Returns whether this encryption would give the caller the raw AES encryption of a block of its choice.

        With that, a caller can compute the key stream and the authentication key of GCM, and so decrypt and forge
        other data under the key. A chosen IV and ECB both allow it. So does key wrap with padding, which encrypts
        a short input as a single block.
        """
        is_one_block = self.mode is Mode.KEY_WRAP_WITH_PADDING and len(plaintext) <= _SEMIBLOCK_BYTES
        return bool(self.iv) or self.mode is Mode.ECB or is_one_block


@dataclass(frozen=True, repr=False)
class Encrypted:
    """A ciphertext. `iv`: empty unless it was drawn."""

    data: bytes
    iv: bytes = b""
    tag: bytes = b""


def encrypt(key: Octets, how: Aes, plaintext: bytes, random: RandomBytes) -> Encrypted:
    """Encrypts a message. Raises InputRefused."""
    drawn = b"" if how.iv else random(_choose_iv_bytes(how))
    iv = _check_iv(how.mode, how.iv or drawn)
    _check_wrapped(how.mode, len(plaintext))
    if how.mode is Mode.GCM:
        gcm = Cipher(algorithms.AES(key), modes.GCM(iv)).encryptor()
        gcm.authenticate_additional_data(how.aad)
        return Encrypted(gcm.update(plaintext) + gcm.finalize(), drawn, gcm.tag[: _check_tag(how.tag_bytes)])
    if how.mode is Mode.KEY_WRAP:
        if len(plaintext) < BLOCK_BYTES or len(plaintext) % _SEMIBLOCK_BYTES:
            problem = "key wrap takes a multiple of 8, at least 16: use key wrap with padding"
            raise InputRefused("data", f"has {len(plaintext)} bytes; {problem}")
        return Encrypted(keywrap.aes_key_wrap(bytes(key), plaintext))
    if how.mode is Mode.KEY_WRAP_WITH_PADDING:
        if not plaintext:
            raise InputRefused("data", "is empty")
        return Encrypted(keywrap.aes_key_wrap_with_padding(bytes(key), plaintext))
    if how.padding is not None:
        padder = how.padding.value.padder()
        plaintext = padder.update(plaintext) + padder.finalize()
    elif len(plaintext) % BLOCK_BYTES:
        raise InputRefused("data", f"has {len(plaintext)} bytes, no multiple of {BLOCK_BYTES}; choose a padding")
    blocks = _build_cipher(key, iv).encryptor()
    return Encrypted(blocks.update(plaintext) + blocks.finalize(), drawn)


def decrypt(key: Octets, how: Aes, ciphertext: bytes, tag: bytes = b"") -> bytes:
    """The inverse of `encrypt`. Raises InputRefused, and the same CiphertextRejected for any wrong ciphertext."""
    iv = _check_iv(how.mode, how.iv)
    _check_wrapped(how.mode, len(ciphertext) - _SEMIBLOCK_BYTES)
    try:
        if how.mode is Mode.GCM:
            if len(tag) != _check_tag(how.tag_bytes):
                raise InvalidTag
            gcm = Cipher(algorithms.AES(key), modes.GCM(iv, tag, len(tag))).decryptor()
            gcm.authenticate_additional_data(how.aad)
            return gcm.update(ciphertext) + gcm.finalize()
        if how.mode is Mode.KEY_WRAP:
            return keywrap.aes_key_unwrap(bytes(key), ciphertext)
        if how.mode is Mode.KEY_WRAP_WITH_PADDING:
            return keywrap.aes_key_unwrap_with_padding(bytes(key), ciphertext)
        blocks = _build_cipher(key, iv).decryptor()
        padded = blocks.update(ciphertext) + blocks.finalize()
        if how.padding is None:
            return padded
        unpadder = how.padding.value.unpadder()
        plaintext: bytes = unpadder.update(padded) + unpadder.finalize()
        return plaintext
    except InvalidTag, keywrap.InvalidUnwrap, ValueError:
        raise CiphertextRejected("does not verify: it was altered, or has another key or parameters") from None


def _choose_iv_bytes(how: Aes) -> int:
    if how.mode is not Mode.GCM:
        size = BLOCK_BYTES if how.mode is Mode.CBC else 0
        if how.iv_bytes not in (0, size):
            raise InputRefused("IV length", f"is {how.iv_bytes} bytes; this mode takes {size}")
        return size
    if how.iv_bytes and not NONCE_BYTES <= how.iv_bytes <= NONCE_SIZES[-1]:  # shorter ones would repeat
        raise InputRefused("IV length", f"must be {NONCE_BYTES} to {NONCE_SIZES[-1]} bytes for a random IV")
    return how.iv_bytes or NONCE_BYTES


def _check_iv(mode: Mode, iv: bytes) -> bytes:
    if mode is Mode.GCM and len(iv) not in NONCE_SIZES:
        raise InputRefused("IV", f"has {len(iv)} bytes; GCM takes {NONCE_SIZES[0]} to {NONCE_SIZES[-1]}")
    if mode is Mode.CBC and len(iv) != BLOCK_BYTES:
        raise InputRefused("IV", f"has {len(iv)} bytes; CBC takes {BLOCK_BYTES}")
    if mode not in (Mode.GCM, Mode.CBC) and iv:
        raise InputRefused("IV", "has no place in this mode; leave it out")
    return iv


def _check_wrapped(mode: Mode, size: int) -> None:
    if mode in (Mode.KEY_WRAP, Mode.KEY_WRAP_WITH_PADDING) and size > MAX_WRAPPED_BYTES:
        raise InputRefused("data", f"is too long; key wrap takes up to {MAX_WRAPPED_BYTES} bytes of plaintext")


def _check_tag(size: int) -> int:
    if size not in TAG_SIZES:
        raise InputRefused("tag length", f"is {size}; it must be {TAG_SIZES[0]} to {TAG_SIZES[-1]} bytes")
    return size


def _build_cipher(key: Octets, iv: bytes) -> Cipher[modes.CBC | modes.ECB]:
    return Cipher(algorithms.AES(key), modes.CBC(iv) if iv else modes.ECB())  # noqa: S305  # only on request
