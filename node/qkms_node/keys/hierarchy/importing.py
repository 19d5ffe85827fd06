"""Wraps the private key of an import for the ledger, and converts material from and to its external encoding.

    k      = HKDF-Expand(KEK_e, LP(label, key, import id, method, e), 32)
    wrapped = AES-256-GCM(k, nonce 0, private key)

Each import id is new, so each `k` is used once and the fixed nonce is safe. Key and
import are bound: a wrapped key that is moved to another record cannot be unwrapped.
"""

from dataclasses import dataclass

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from qkms.crypto import labels
from qkms.crypto.hkdf import expand
from qkms.crypto.wrapping import Method, WrappingPrivateKey
from qkms_node.keys.algorithms import ALGORITHMS, ENCODINGS
from qkms_node.keys.errors import MaterialRejected, WrapRejected
from qkms_node.keys.schemes.scheme import RandomBytes, holds_gil
from qkms_node.keys.secret import KeyEncryptionKey, VersionSecret

_NONCE = bytes(12)


@dataclass(frozen=True)
class ImportBinding:
    """The parameters that a wrapped import key is bound to. `import_id` is a new UUID."""

    key_id: str
    import_id: str
    method: Method
    epoch: int

    @property
    def purpose(self) -> str:
        """The purpose that material is wrapped for: the resource name of the import."""
        return f"keys/{self.key_id}/imports/{self.import_id}"


def wrap_import_key(kek: KeyEncryptionKey, private: WrappingPrivateKey, bound: ImportBinding) -> bytes:
    """Wraps a private key; the result is 16 bytes longer than its encoding."""
    return _cipher(kek, bound).encrypt(_NONCE, private.to_bytes(), None)


def unwrap_import_key(kek: KeyEncryptionKey, sealed: bytes, bound: ImportBinding) -> WrappingPrivateKey:
    """The inverse of `wrap_import_key`. Raises WrapRejected."""
    try:
        return WrappingPrivateKey.from_bytes(bound.method, _cipher(kek, bound).decrypt(_NONCE, sealed, None))
    except InvalidTag as error:
        raise WrapRejected(
            f"{bound.purpose}: the key cannot be unwrapped under root epoch {bound.epoch}"
        ) from error


@holds_gil
def decode_material(algorithm: str, outside: bytes, random: RandomBytes) -> VersionSecret:
    """Converts external bytes to a version's material. RSA takes a second. Raises MaterialRejected."""
    try:
        return ENCODINGS[algorithm].decode_material(outside, ALGORITHMS[algorithm], random)
    except MaterialRejected as error:
        raise MaterialRejected(f"the material does not suit {algorithm}: {error}") from None


def encode_material(algorithm: str, material: VersionSecret) -> bytes:
    """A version's material in the form that import accepts. Secret."""
    return ENCODINGS[algorithm].encode_material(material)


def _cipher(kek: KeyEncryptionKey, bound: ImportBinding) -> AESGCM:
    info = labels.lp(labels.IMPORT_KEY_SEAL, bound.key_id, bound.import_id, int(bound.method), bound.epoch)
    return AESGCM(expand(kek.reveal(), info, 32))
