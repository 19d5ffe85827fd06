"""The forms of cryptographic methods that only Vault's transit API has: it names hashes, and exports in clear."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from operator import attrgetter

from qkms_node.api.caller import Caller
from qkms_node.api.convert import fields
from qkms_node.api.operations import Handlers, read, read_each
from qkms_node.keys import algorithms
from qkms_node.keys.algorithms import ENCODINGS
from qkms_node.keys.encodings.forms import Pkcs8
from qkms_node.keys.schemes.hashes import HASHES, compute_hash
from qkms_node.keys.schemes.transit_signatures import TransitOptions as TransitOptions
from qkms_node.service.crypto.admission import peek
from qkms_node.service.crypto.exportable import ExportableKeys
from qkms_node.service.crypto.macs import Macs
from qkms_node.service.crypto.opaque import Opaque
from qkms_node.service.crypto.signing import Signed as Signed
from qkms_node.service.crypto.signing import Signing

_RSA = {name for name in algorithms.ALGORITHMS if name.startswith("RSA_")}  # in Vault, these sign and encrypt
EXPORTS = {
    "encryption-key": {*algorithms.ENCRYPTION, *algorithms.KEMS, *_RSA},
    "signing-key": {*algorithms.SIGNATURES, *_RSA},
    "hmac-key": {*algorithms.WITH_HMAC_KEY},
    "public-key": {*algorithms.WITH_PUBLIC_KEY},
}
"""The algorithms that have each type of export."""
HASH_NAMES = tuple(HASHES)
IN_PKCS8 = {name for name, encoding in ENCODINGS.items() if isinstance(encoding, Pkcs8)}
"""The algorithms whose material is exported as PKCS #8."""
_KIND_OF_MAC = attrgetter("name", "version", "hash_name", "former_hash")
_KIND_OF_SIGNATURE = attrgetter("name", "version", "options")


class Message(Opaque):
    """Data to sign, authenticate or verify. `proof`: the signature or MAC to verify."""

    name: str
    version: int
    data: bytes = b""
    hash_name: str = ""
    """For a MAC or hash: one of HASH_NAMES, or empty for the key's default."""
    proof: bytes = b""
    former_hash: str = ""
    """Of a MAC: replaces `hash_name` for keys without Vault's defaults."""
    options: TransitOptions = TransitOptions()
    derivation: bytes = b""
    """The context of a derived key for signatures."""


@dataclass(slots=True)
class ExportRequest:
    """A request to export the key version `name`. With `hmac_key`, it asks for the version's HMAC key instead."""

    name: str
    hmac_key: bool = False


class TransitHandlers(Handlers):
    """Signs, computes MACs, hashes and exports for Vault's transit API.

    A method that produces something with a key also returns the number of the version that it has used.
    """

    def __init__(self, macs: Macs, signing: Signing, exportable: ExportableKeys) -> None:
        self._macs = macs
        self._signing = signing
        self._exportable = exportable

    @read_each("crypto.mac", name="CryptoService/Mac", kind=_KIND_OF_MAC)
    def mac(self, caller: Caller, requests: Sequence[Message]) -> Iterator[tuple[bytes, int]]:
        first = requests[0]
        messages = map(attrgetter("data"), requests)
        return self._macs.mac_transit(*_select(caller, first), messages, first.hash_name, first.former_hash)

    @read_each("crypto.verify_mac", name="CryptoService/VerifyMac", kind=_KIND_OF_MAC)
    def verify_mac(self, caller: Caller, requests: Sequence[Message]) -> Iterator[bool]:
        first = requests[0]
        pairs = map(attrgetter("data", "proof"), requests)
        return self._macs.verify_transit(*_select(caller, first), pairs, first.hash_name)

    @read_each("crypto.sign", name="CryptoService/Sign", kind=_KIND_OF_SIGNATURE)
    def sign(self, caller: Caller, requests: Sequence[Message]) -> Iterator[Signed]:
        messages = map(attrgetter("data", "derivation"), requests)
        return self._signing.sign_transit(*_select(caller, requests[0]), messages, requests[0].options)

    @read_each("crypto.verify", name="CryptoService/Verify", kind=_KIND_OF_SIGNATURE)
    def verify(self, caller: Caller, requests: Sequence[Message]) -> Iterator[bool]:
        _, signed = peek(
            (each.data, each.derivation, fields.ciphertext("signature", each.proof)) for each in requests
        )
        return self._signing.verify_transit(*_select(caller, requests[0]), signed, requests[0].options)

    @read("crypto.public_key", name="CryptoService/GetPublicKey")
    def derive_public_key(self, caller: Caller, request: Message) -> bytes:
        """Returns the 32 bytes of a derived Ed25519 key."""
        return self._signing.derive_public_key(*_select(caller, request), request.derivation)

    @read("keys.export", name="KeyService/ExportVersion")
    def export(self, caller: Caller, request: ExportRequest) -> bytes:
        """Returns the material in clear. KMIP's Get uses this as well."""
        key_id, number = fields.version_name("name", request.name)
        return self._exportable.export(caller.principal, key_id, number, hmac_key=request.hmac_key)

    @read(name="transit/hash")
    def hash(self, caller: Caller, request: Message) -> bytes:
        """Uses no key, and so needs no permission."""
        return compute_hash(request.data, request.hash_name)


def _select(caller: Caller, request: Message) -> tuple[str, str, int]:
    return caller.principal, fields.key_name("name", request.name), request.version
