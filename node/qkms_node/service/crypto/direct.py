"""Use cases that apply a standard mechanism to the material itself, as KMIP does, without deriving keys from it.

They need a KMIP object or an exportable key. Whoever may get the key in clear could do the same without the
cluster, so for such a key `keys.export` suffices as well. A public key is secret data that holds its
SubjectPublicKeyInfo.
"""

import secrets
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from hmac import compare_digest

from qkms.errors import CiphertextMalformed, CiphertextRejected
from qkms_node.errors import InvalidField
from qkms_node.keys.algorithms import ALGORITHMS, MACS, RSA_GENERAL, SYMMETRIC
from qkms_node.keys.encodings.rsa_formats import read_public
from qkms_node.keys.errors import InputRefused, PlaintextTooLong
from qkms_node.keys.hierarchy.importing import encode_material
from qkms_node.keys.schemes import aes_modes
from qkms_node.keys.schemes.aes_modes import Aes, Encrypted, Mode
from qkms_node.keys.schemes.mac import compute_hmac, refuse_derivation
from qkms_node.keys.schemes.rsa import Oaep, RsaGeneral
from qkms_node.keys.schemes.scheme import Scheme, SignatureOptions
from qkms_node.ledger.kmip.labels import DamagedLabels, read_record
from qkms_node.ledger.kmip.records import KmipRecord
from qkms_node.service.crypto.admission import KeyUseCases
from qkms_node.service.crypto.encryption import require_context
from qkms_node.service.crypto.formats import require_native
from qkms_node.service.keys.import_export import require_exportable
from qkms_node.service.keys.versions import Selection, Usable

type Choose[T] = Callable[[KmipRecord], T]
"""Returns the parameters for an object, which may have its own. Raises QkmsError."""

SYMMETRIC_KEY = 2
PUBLIC_KEY = 3
PRIVATE_KEY = 4
AES = {name: scheme for name, scheme in SYMMETRIC.items() if name.startswith("AES_")}
_STORED = {"SECRET_DATA": ALGORITHMS["SECRET_DATA"]}
_RAW = (Mode.CBC, Mode.ECB)
"""The modes that do not authenticate."""


@dataclass(frozen=True)
class Target[T]:
    """Who uses which version, and how."""

    principal: str
    key_id: str
    number: int
    choose: Choose[T]


class DirectCrypto(KeyUseCases):
    """Encrypts, signs and computes MACs with the material of a key itself. Methods raise QkmsError.

    Whoever calls a method that protects data must count that use against the object's Usage Limits.
    """

    def encrypt(self, target: Target[Aes | Oaep], plaintext: bytes, *, wraps: bool) -> Encrypted:
        """Encrypts with AES or RSA-OAEP.

        Some parameters would let the caller decrypt or forge other data. With those, it needs `crypto.decrypt` as
        well.
        """
        selection = self._admit_target(target, "crypto.encrypt")
        family = _STORED if _has_type(selection, PUBLIC_KEY) else _list_ciphers(selection)
        used = self._versions.to_protect_over_kmip(selection, family, "wrap" if wraps else "encrypt")
        require_context(used, {})
        how = _choose(target, used)
        with _translate_errors():
            if isinstance(how, Oaep):
                scheme, public_key = _find_public_key(used)
                return Encrypted(scheme.encrypt(public_key, plaintext, how))
            if how.mode in _RAW:
                self._require_too(target.principal, "crypto.encrypt_raw", selection)
            if how.lets_caller_choose_blocks(plaintext):
                self._require_too(target.principal, "crypto.decrypt", selection)
            return aes_modes.encrypt(_reveal_aes_key(used), how, plaintext, secrets.token_bytes)

    def decrypt(self, target: Target[Aes | Oaep], ciphertext: bytes, tag: bytes, *, unwraps: bool) -> bytes:
        """Decrypts with AES or RSA-OAEP. With GCM and an empty `tag`, the tag is taken from the end of the
        ciphertext.
        """
        selection = self._admit_target(target, "crypto.decrypt")
        used = self._versions.to_process(selection, _list_ciphers(selection), "unwrap" if unwraps else "decrypt")
        how = _choose(target, used)
        with _translate_errors():
            if isinstance(how, Oaep):
                decrypt = RSA_GENERAL[used.key.algorithm].decrypt
                return self._compute(target.principal, used, "decrypt", decrypt, used.material, ciphertext, how)
            if how.mode in _RAW:
                self._require_too(target.principal, "crypto.decrypt_raw", selection)
            if how.mode is Mode.GCM and not tag:
                ciphertext, tag = ciphertext[: -how.tag_bytes], ciphertext[-how.tag_bytes :]
            return aes_modes.decrypt(_reveal_aes_key(used), how, ciphertext, tag)

    def sign(self, target: Target[SignatureOptions], message: bytes) -> bytes:
        """Signs with RSA."""
        used = self._versions.to_protect_over_kmip(self._admit_target(target, "crypto.sign"), RSA_GENERAL, "sign")
        options = _choose(target, used)
        with _translate_errors():
            used.scheme.check(message, options)
        return self._compute(target.principal, used, "sign", used.scheme.sign, used.material, message, options)

    def verify(self, target: Target[SignatureOptions], message: bytes, signature: bytes) -> bool:
        """Verifies with either key of a pair."""
        selection = self._admit_target(target, "crypto.verify")
        family = _STORED if _has_type(selection, PUBLIC_KEY) else RSA_GENERAL
        used = self._versions.to_process(selection, family, "verify")
        options = _choose(target, used)
        with _translate_errors():
            scheme, public_key = _find_public_key(used)
            scheme.check(message, options)
        return scheme.verify(public_key, message, signature, options)

    def mac(self, target: Target[str], data: bytes) -> bytes:
        """Computes an HMAC; the parameter is one of HASHES."""
        selection = self._admit_target(target, "crypto.mac")
        used = self._versions.to_protect_over_kmip(selection, _list_mac_keys(selection), "mac")
        return _compute_mac(target, used, data)

    def verify_mac(self, target: Target[str], data: bytes, mac: bytes) -> bool:
        """A truncated MAC does not match."""
        selection = self._admit_target(target, "crypto.verify_mac")
        used = self._versions.to_process(selection, _list_mac_keys(selection), "verify mac")
        return compare_digest(_compute_mac(target, used, data), mac)

    def _admit_target[T](self, target: Target[T], action: str) -> Selection:
        implied_by = _find_implying_action(self._versions.select(target.key_id, target.number))
        return self._admit(target.principal, action, target.key_id, target.number, None, implied_by=implied_by)[0]

    def _require_too(self, principal: str, action: str, selection: Selection) -> None:
        implied_by = _find_implying_action(selection)
        self._guard.still(principal, action, selection.key_id, (), selection.grade, implied_by)


def _find_implying_action(selection: Selection) -> str:
    """Returns `keys.export` if that permission implies the use of this key; otherwise empty.

    It does if the key can be exported in clear. That is also assumed of a key that this node does not know yet,
    which is safe because such a call waits for the ledger and is then admitted again.
    """
    key = selection.key
    is_readable = key is None or (key.exportable and not (key.kmip and key.kmip.restrictions.sensitive))
    return "keys.export" if is_readable else ""


def _has_type(selection: Selection, object_type: int) -> bool:
    record = selection.key.kmip if selection.key else None
    return record.shape.object_type == object_type if record else False


def _list_ciphers(selection: Selection) -> Mapping[str, Scheme]:
    return RSA_GENERAL if _has_type(selection, PRIVATE_KEY) else AES


def _list_mac_keys(selection: Selection) -> Mapping[str, Scheme]:
    """Returns the algorithms with which the selected key may compute an HMAC.

    Any symmetric KMIP object may, whatever its algorithm, because its usage mask decides.
    """
    return {**MACS, **AES, **_STORED} if _has_type(selection, SYMMETRIC_KEY) else MACS


def _choose[T](target: Target[T], used: Usable[Scheme]) -> T:
    if not used.key.kmip:
        require_exportable(used.key)
        require_native(used, "use its material directly")  # Vault's ciphertexts are under the material itself
    try:
        return target.choose(read_record(used.key))
    except DamagedLabels as error:
        raise InvalidField(f"keys/{target.key_id}", f"{error}; ask an operator to repair them") from None


def _reveal_aes_key(used: Usable[Scheme]) -> memoryview:
    return AES[used.key.algorithm].key(used.material)


def _find_public_key(used: Usable[Scheme]) -> tuple[RsaGeneral, bytes]:
    if used.key.algorithm in RSA_GENERAL:
        return RSA_GENERAL[used.key.algorithm], used.version.public_key
    public_key, bits = read_public(encode_material(used.key.algorithm, used.material))
    return RSA_GENERAL[f"RSA_{bits}"], public_key


def _compute_mac(target: Target[str], used: Usable[Scheme], data: bytes) -> bytes:
    hash_name = _choose(target, used)
    with _translate_errors():
        refuse_derivation(data)
    return compute_hmac(encode_material(used.key.algorithm, used.material), data, hash_name)


@contextmanager
def _translate_errors() -> Iterator[None]:
    try:
        yield
    except InputRefused as error:
        raise InvalidField(error.field, error.problem) from None
    except PlaintextTooLong as error:
        raise InvalidField("data", str(error)) from None
    except (CiphertextMalformed, CiphertextRejected) as error:
        raise InvalidField("data", str(error), code="CIPHERTEXT_REJECTED") from None
