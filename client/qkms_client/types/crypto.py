"""Results of cryptographic operations that hold no secret."""

import base64
from dataclasses import field

from qkms_client.types.enums import Grade, PublicKeyFormat
from qkms_client.types.frozen import frozen
from qkms_client.types.header import Header


@frozen
class Encrypted:
    """A ciphertext with the key version and grade that protect it.

    `key_create_ms`: when the key was created, which tells it from another cluster's key of the same name.
    """

    ciphertext: bytes
    version: int
    grade: Grade
    header: Header | None = field(default=None, compare=False, repr=False)
    key_create_ms: int = field(default=0, compare=False, repr=False)


@frozen
class Rewrapped:
    """A ciphertext under the primary version, `version`. `source_version`: the version before.

    If both are equal, the ciphertext is unchanged.
    """

    ciphertext: bytes
    version: int
    source_version: int
    grade: Grade
    header: Header | None = field(default=None, compare=False, repr=False)


@frozen
class Signature:
    """A signature in the encoding of its standard. Store the version with it to verify it later."""

    signature: bytes
    version: int
    grade: Grade
    header: Header | None = field(default=None, compare=False, repr=False)


@frozen
class Mac:
    """A MAC of 32 or 64 bytes. Store the version with it to verify it later."""

    mac: bytes
    version: int
    grade: Grade
    header: Header | None = field(default=None, compare=False, repr=False)


@frozen
class Verification:
    """Whether a signature or MAC is valid; true or false accordingly."""

    valid: bool
    version: int
    header: Header | None = field(default=None, compare=False, repr=False)

    def __bool__(self) -> bool:
        return self.valid


@frozen
class PublicKey:
    """The public half of a key version.

    SPKI_DER is X.509 SubjectPublicKeyInfo in DER, RAW_CONCATENATION the ML-KEM-768
    encapsulation key (1184 bytes) and the X25519 key (32 bytes).
    """

    public_key: bytes
    format: PublicKeyFormat
    algorithm: str
    version: int
    grade: Grade
    header: Header | None = field(default=None, compare=False, repr=False)
    name: str = ""

    @property
    def kid(self) -> str:
        """The `kid` of this version in tokens: `releases/3` for version 3 of the key `releases`."""
        return self.name.removeprefix("keys/").replace("/versions/", "/")

    def jwk(self, algorithm: str | None = None) -> dict[str, str]:
        """The public key as a JSON Web Key with its `kid`, and with `algorithm` as its `alg` if that is given.

        Raises ValueError if the key has no such JWK.
        """
        from qkms_client.types.jwk import to_jwk  # loads the library's key types

        return to_jwk(self.algorithm, self.public_key, self.kid, algorithm)

    def pem(self) -> str:
        """The public key in PEM (RFC 7468). Raises ValueError for a raw key, which has no PEM form."""
        if self.format is not PublicKeyFormat.SPKI_DER:
            raise ValueError(
                f"a public key of {self.algorithm} has no PEM form; use its {len(self.public_key)} bytes"
            )
        text = base64.b64encode(self.public_key).decode("ascii")
        lines = [text[i : i + 64] for i in range(0, len(text), 64)]
        return "\n".join(("-----BEGIN PUBLIC KEY-----", *lines, "-----END PUBLIC KEY-----", ""))
