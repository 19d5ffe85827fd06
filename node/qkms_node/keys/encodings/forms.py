"""External encodings of key material: raw bytes, seeds, and PKCS #8 structures with them."""

from abc import ABC, abstractmethod
from typing import cast

from qkms.crypto import der
from qkms.errors import InvalidInput
from qkms_node.keys.encodings.expanded import Agrees
from qkms_node.keys.encodings.identifiers import NAMES
from qkms_node.keys.encodings.pkcs8 import PrivateKeyInfo, subject_public_key
from qkms_node.keys.encodings.spellings import describe
from qkms_node.keys.errors import MaterialRejected
from qkms_node.keys.schemes.scheme import RandomBytes, Scheme, SignatureOptions, SignatureScheme
from qkms_node.keys.secret import MAX_MATERIAL_BYTES, SECRET_BYTES, VersionSecret

_SEED = 0x80


class MaterialEncoding(ABC):
    """The external encoding of one algorithm's material."""

    @abstractmethod
    def decode_material(self, outside: bytes, scheme: Scheme, random: RandomBytes) -> VersionSecret:
        """Validates external material and converts it for `scheme`. Raises MaterialRejected; never quotes it."""

    @abstractmethod
    def encode_material(self, material: VersionSecret) -> bytes:
        """The external encoding of `material`. Secret."""


class Raw(MaterialEncoding):
    """The bytes themselves. Zeros pad a short key to the minimum size of material."""

    def __init__(self, size: int) -> None:
        self._size = size

    def decode_material(self, outside: bytes, scheme: Scheme, random: RandomBytes) -> VersionSecret:
        """Requires the exact length, and bytes that are not all identical."""
        if len(outside) != self._size:
            raise MaterialRejected(f"it has {len(outside)} bytes; the key takes {self._size}")
        return VersionSecret(_varied(outside).ljust(SECRET_BYTES, b"\0"))

    def encode_material(self, material: VersionSecret) -> bytes:
        """The bytes without their padding."""
        return bytes(material.reveal()[: self._size])


class HmacSecret(Raw):
    """An HMAC secret of 16 to 512 bytes.

    Short secrets are padded with zeros to the minimum size of key material. HMAC pads its key the same way
    (RFC 2104, section 2), so the MACs do not change.
    """

    SIZES = range(16, 513)

    def __init__(self) -> None:
        super().__init__(self.SIZES[-1])

    def decode_material(self, outside: bytes, scheme: Scheme, random: RandomBytes) -> VersionSecret:
        """Requires an allowed length, and bytes that are not all identical."""
        if len(outside) not in self.SIZES:
            least, most = self.SIZES[0], self.SIZES[-1]
            raise MaterialRejected(f"it has {len(outside)} bytes; the key takes {least} to {most}")
        return VersionSecret(_varied(outside).ljust(SECRET_BYTES, b"\0"))


class Padded(MaterialEncoding):
    """Any bytes. The material has 0x80 after them, and zeros up to its minimum size (ISO/IEC 7816-4)."""

    def decode_material(self, outside: bytes, scheme: Scheme, random: RandomBytes) -> VersionSecret:
        """Requires an allowed length."""
        if not 0 < len(outside) < MAX_MATERIAL_BYTES:
            raise MaterialRejected(f"it has {len(outside)} bytes; it must have 1 to {MAX_MATERIAL_BYTES - 1}")
        return VersionSecret((outside + b"\x80").ljust(SECRET_BYTES, b"\0"))

    def encode_material(self, material: VersionSecret) -> bytes:
        """The bytes without their padding."""
        return bytes(material.reveal()).rstrip(b"\0")[:-1]


class Pkcs8(MaterialEncoding):
    """A PKCS #8 private key under the AlgorithmIdentifier `identifier` (DER)."""

    def __init__(self, identifier: bytes) -> None:
        self._identifier = identifier

    def decode_material(self, outside: bytes, scheme: Scheme, random: RandomBytes) -> VersionSecret:
        """Requires a valid key of exactly this algorithm; a public key in it must match the private key."""
        info = self._usual(PrivateKeyInfo.from_bytes(outside))
        if info.algorithm != self._identifier:
            found = describe(info.algorithm)
            raise MaterialRejected(f"its algorithm is {found}, not {NAMES[self._identifier]}")
        try:
            material = VersionSecret(self._material(info.private, scheme, random))
        except InvalidInput as error:
            raise MaterialRejected(f"the content of its PKCS #8 structure is malformed: {error}") from None
        if info.public is not None and info.public != subject_public_key(scheme.public_key(material)):
            material.wipe()
            raise MaterialRejected("its public key does not match its private key")
        return material

    def encode_material(self, material: VersionSecret) -> bytes:
        """PrivateKeyInfo of version 0."""
        return PrivateKeyInfo(self._identifier, self._private(bytes(material.reveal()))).to_bytes()

    def _usual(self, info: PrivateKeyInfo) -> PrivateKeyInfo:
        """The same key with the common form of its AlgorithmIdentifier. Raises MaterialRejected."""
        return info

    @abstractmethod
    def _material(self, private: bytes, scheme: Scheme, random: RandomBytes) -> bytes:
        """Reads material from the content of `privateKey`. Raises MaterialRejected, InvalidInput."""

    @abstractmethod
    def _private(self, material: bytes) -> bytes:
        """The content of `privateKey` for this material."""


class Seeded(Pkcs8):
    """A seed of Ed25519, ML-DSA or ML-KEM. `agrees` checks an expanded key next to it; None if there is none."""

    def __init__(self, identifier: bytes, size: int, agrees: Agrees | None = None) -> None:
        super().__init__(identifier)
        self._size = size
        self._agrees = agrees
        self._tag = der.OCTET_STRING if agrees is None else _SEED

    def decode_material(self, outside: bytes, scheme: Scheme, random: RandomBytes) -> VersionSecret:
        """Accepts PKCS #8 and the bare seed; the length tells them apart."""
        if len(outside) == self._size:
            return VersionSecret(_varied(outside))
        return super().decode_material(outside, scheme, random)

    def _material(self, private: bytes, scheme: Scheme, random: RandomBytes) -> bytes:
        if self._agrees is None or der.begins_with(private, self._tag):
            return self._seed(der.whole(private, self._tag))
        if der.begins_with(private, der.OCTET_STRING):
            raise MaterialRejected("it has an expanded key without its seed; export it again with the seed")
        seed, rest = der.first(der.whole(private, der.SEQUENCE), der.OCTET_STRING)
        expanded = der.whole(rest, der.OCTET_STRING)
        with VersionSecret(self._seed(seed)) as material:
            public = subject_public_key(scheme.public_key(material))
        if not self._agrees(seed, expanded, public):
            raise MaterialRejected("its expanded key does not match its seed")
        return seed

    def _private(self, material: bytes) -> bytes:
        return der.tlv(self._tag, material)

    def _seed(self, seed: bytes) -> bytes:
        if len(seed) != self._size:
            raise MaterialRejected(f"its seed has {len(seed)} bytes; the key takes {self._size}")
        return _varied(seed)


class HashBased(Pkcs8):
    """SLH-DSA: SK.seed || SK.prf || PK.seed || PK.root, `size` bytes in total."""

    def __init__(self, identifier: bytes, size: int) -> None:
        super().__init__(identifier)
        self._size = size

    def _material(self, private: bytes, scheme: Scheme, random: RandomBytes) -> bytes:
        if len(private) != self._size:
            raise MaterialRejected(f"its private key has {len(private)} bytes; the key takes {self._size}")
        _varied(private[: self._size // 4])
        # The library cannot compute PK.root, so check it by verifying a signature.
        signatures = cast(SignatureScheme, scheme)
        with VersionSecret(private) as material:
            signature = signatures.sign(material, b"", SignatureOptions())
            if not signatures.verify(scheme.public_key(material), b"", signature, SignatureOptions()):
                raise MaterialRejected("its public key does not match its private key")
        return private

    def _private(self, material: bytes) -> bytes:
        return material


def _varied(secret: bytes) -> bytes:
    if len(set(secret)) == 1:
        raise MaterialRejected("all its bytes are identical; it is not a random key")
    return secret
