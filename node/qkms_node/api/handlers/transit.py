"""The forms of cryptographic methods that only Vault's transit API has: it names hashes, and exports in clear."""

import hashlib
from dataclasses import dataclass

from qkms_node.api.caller import Caller
from qkms_node.api.convert import fields
from qkms_node.api.operations import Handlers, read
from qkms_node.keys import algorithms
from qkms_node.keys.encoding import ENCODINGS
from qkms_node.keys.forms import Pkcs8
from qkms_node.keys.scheme import SignatureOptions
from qkms_node.service.crypto.encryption import Encryption
from qkms_node.service.crypto.exportable import ExportableKeys
from qkms_node.service.crypto.macs import HASHES, Macs
from qkms_node.service.crypto.signing import Signing

_RSA = {name for name in algorithms.ALGORITHMS if name.startswith("RSA_")}  # in Vault, these sign and encrypt
EXPORTS = {
    "encryption-key": {*algorithms.ENCRYPTION, *algorithms.KEMS, *_RSA},
    "signing-key": {*algorithms.SIGNATURES, *_RSA},
    "hmac-key": {*algorithms.MACS, *algorithms.SYMMETRIC},
    "public-key": {*algorithms.WITH_PUBLIC_KEY},
}
"""The algorithms that have each type of export."""
HASH_NAMES = tuple(HASHES)
IN_PKCS8 = {name for name, encoding in ENCODINGS.items() if isinstance(encoding, Pkcs8)}
"""The algorithms whose material is exported as PKCS #8."""


@dataclass(slots=True, repr=False)
class Message:
    """Data to sign, authenticate or verify. `proof`: the signature or MAC to verify."""

    name: str
    version: int
    data: bytes
    hash_name: str
    """One of HASH_NAMES; for signatures it may be empty."""
    proof: bytes = b""
    prehashed: bool = False
    p1363: bool = False


@dataclass(slots=True)
class DataKeyRequest:
    """`size`: in bytes."""

    name: str
    context: dict[str, str]
    size: int


@dataclass(slots=True)
class ExportRequest:
    """`name`: of a key version. `hmac_key`: of a key for encryption, export its HMAC key instead."""

    name: str
    hmac_key: bool = False


class TransitHandlers(Handlers):
    """Methods that produce something also return the number of the version."""

    def __init__(self, encryption: Encryption, macs: Macs, signing: Signing, exportable: ExportableKeys) -> None:
        self._encryption = encryption
        self._macs = macs
        self._signing = signing
        self._exportable = exportable

    @read("crypto.data_key", name="CryptoService/GenerateDataKey")
    def generate_data_key(self, caller: Caller, request: DataKeyRequest) -> tuple[bytes, bytes, int]:
        """Returns the key in clear and encrypted."""
        key_id, context = fields.key_name("name", request.name), fields.context(request.context)
        key, ciphertext, version, _ = self._encryption.data_key(
            caller.principal, key_id, context, None, request.size
        )
        return key, ciphertext, version.version

    @read("crypto.mac", name="CryptoService/Mac")
    def mac(self, caller: Caller, request: Message) -> tuple[bytes, int]:
        key_id = fields.key_name("name", request.name)
        mac, version, _ = self._macs.mac(
            caller.principal, key_id, request.version, request.data, None, request.hash_name
        )
        return mac, version.version

    @read("crypto.verify_mac", name="CryptoService/VerifyMac")
    def verify_mac(self, caller: Caller, request: Message) -> bool:
        key_id = fields.key_name("name", request.name)
        return self._macs.verify(
            caller.principal, key_id, request.version, request.data, request.proof, None, request.hash_name
        )[0]

    @read("crypto.sign", name="CryptoService/Sign")
    def sign(self, caller: Caller, request: Message) -> tuple[bytes, int]:
        key_id, data, manner = _read_signed(request)
        signature, version, _ = self._signing.sign(
            caller.principal, key_id, request.version, data, manner, None, request.hash_name
        )
        return signature, version.version

    @read("crypto.verify", name="CryptoService/Verify")
    def verify(self, caller: Caller, request: Message) -> bool:
        key_id, data, manner = _read_signed(request)
        signature = fields.ciphertext("signature", request.proof)
        return self._signing.verify(
            caller.principal, key_id, request.version, data, signature, manner, None, request.hash_name
        )[0]

    @read("keys.export", name="KeyService/ExportVersion")
    def export(self, caller: Caller, request: ExportRequest) -> bytes:
        """Returns the material in clear. KMIP's Get uses this as well."""
        key_id, number = fields.version_name("name", request.name)
        return self._exportable.export(caller.principal, key_id, number, hmac_key=request.hmac_key)

    @read(name="transit/hash")
    def hash(self, caller: Caller, request: Message) -> bytes:
        """Uses no key, and so needs no permission."""
        return hashlib.new(HASHES[request.hash_name], request.data).digest()


def _read_signed(request: Message) -> tuple[str, bytes, SignatureOptions]:
    data = fields.message("digest" if request.prehashed else "message", request.data)
    return fields.key_name("name", request.name), data, SignatureOptions(request.prehashed, raw=request.p1363)
