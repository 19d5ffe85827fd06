"""The request bodies of the XKS Proxy API, as types: they decode a body, and declare its fields."""

import re
from itertools import islice
from typing import Any, Literal

import msgspec

from qkms_node.errors import QkmsError
from qkms_node.frontends.declarations import Declaration

MAX_PLAINTEXT = 65_536
MAX_AAD = 32_768
MAX_ARN = 2_048
"""The specification requires ARNs of up to 2,048 characters."""
MAX_AUDITED_FIELDS, MAX_AUDITED_CHARACTERS = 16, 256
"""Small, because even a refused request gets an audit record."""
_ARNS = dict.fromkeys(("awsPrincipalArn", "kmsKeyArn"), MAX_ARN)
_FIELD_NAME = re.compile(r"[A-Za-z0-9_]{1,64}")
_UNREADABLE = (msgspec.MsgspecError, UnicodeDecodeError, RecursionError)


class XksError(QkmsError):
    """A request that the API refuses by itself: status and name, with a message for the owner's log in AWS."""

    def __init__(self, status: int, name: str, message: str) -> None:
        super().__init__("INVALID_FIELD", message)
        self.status = status
        self.name = name


class _Fields(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    def __repr__(self) -> str:
        return type(self).__name__  # without the plaintext


class _HealthMetadata(_Fields, frozen=True, kw_only=True):
    """The metadata of a health request. The specification forbids checking the form of either field."""

    kms_operation: str
    kms_request_id: str


class KeyMetadata(_HealthMetadata, frozen=True, kw_only=True):
    """The origin of a request for a key. Before AWS has created its own key, there is no `kms_key_arn`."""

    aws_principal_arn: str
    kms_key_arn: str | None = None
    kms_via_service: str | None = None
    aws_source_vpc: str | None = None
    aws_source_vpce: str | None = None


class _CipherMetadata(KeyMetadata, frozen=True, kw_only=True):
    kms_key_arn: str


class GetHealthStatus(_Fields, frozen=True, kw_only=True):
    """The body of `health`."""

    request_metadata: _HealthMetadata


class GetKeyMetadata(_Fields, frozen=True, kw_only=True):
    """The body of `keys/ID/metadata`."""

    request_metadata: KeyMetadata


class _Cipher(_Fields, frozen=True, kw_only=True):
    request_metadata: _CipherMetadata
    encryption_algorithm: Literal["AES_GCM"]
    additional_authenticated_data: bytes | None = None

    def _check_size(self, name: str, content: bytes) -> None:
        if len(content) > MAX_PLAINTEXT or len(self.additional_authenticated_data or b"") > MAX_AAD:
            limit = f"at most {MAX_PLAINTEXT} bytes, with {MAX_AAD} of authenticated data"
            raise XksError(501, "UnsupportedOperationException", f"{name} is too long: {limit}")


class Encrypt(_Cipher, frozen=True, kw_only=True):
    """The body of `keys/ID/encrypt`."""

    plaintext: bytes
    ciphertext_data_integrity_value_algorithm: Literal["SHA_256"] | None = None

    def __post_init__(self) -> None:
        self._check_size("plaintext", self.plaintext)


class Decrypt(_Cipher, frozen=True, kw_only=True):
    """The body of `keys/ID/decrypt`. A missing part of a ciphertext is an InvalidCiphertextException, later."""

    ciphertext: bytes
    ciphertext_metadata: bytes | None = None
    initialization_vector: bytes | None = None
    authentication_tag: bytes | None = None

    def __post_init__(self) -> None:
        self._check_size("ciphertext", self.ciphertext)


class _AnyBody(_Fields, frozen=True, kw_only=True):
    request_metadata: dict[str, Any]


def decode[T](content: bytes, kind: type[T]) -> T:
    """Decodes a body. It ignores undefined fields, which AWS may add at any time. Raises XksError."""
    try:
        return msgspec.json.decode(content, type=kind)
    except msgspec.ValidationError as error:
        raise XksError(400, "ValidationException", f"invalid {kind.__name__} request: {error}") from None
    except _UNREADABLE:
        raise XksError(400, "ValidationException", "the body is not a JSON object") from None


def read_audited(content: bytes) -> dict[str, str]:
    """Returns the texts in the `requestMetadata` of any body, even an invalid one; defined fields come first."""
    try:
        given = msgspec.json.decode(content, type=_AnyBody).request_metadata
    except _UNREADABLE:
        return {}
    ordered = dict.fromkeys(KeyMetadata.__struct_encode_fields__) | given
    texts = ((name, value) for name, value in ordered.items() if isinstance(value, str))
    kept = islice((pair for pair in texts if _FIELD_NAME.fullmatch(pair[0])), MAX_AUDITED_FIELDS)
    return {name: value[: _ARNS.get(name, MAX_AUDITED_CHARACTERS)] for name, value in kept}


def _declare(kind: type[_Fields], name: str = "", **notes: str) -> Declaration:
    return Declaration(name or kind.__name__, kind.__struct_encode_fields__, notes=notes)


_CHECKED = "is audited, and checked against the policy if `check_callers` names it"
DECLARATIONS = (
    _declare(GetHealthStatus, requestMetadata="requires only `kmsOperation` and `kmsRequestId`"),
    _declare(GetKeyMetadata, requestMetadata="does not require `kmsKeyArn`"),
    _declare(
        Encrypt,
        plaintext=f"may have {MAX_PLAINTEXT:,} bytes",
        additionalAuthenticatedData=f"may have {MAX_AAD:,} bytes",
    ),
    _declare(
        Decrypt,
        ciphertextMetadata="is required: it names the key version",
        initializationVector="has 12 bytes, as Encrypt returns it",
    ),
    _declare(KeyMetadata, "requestMetadata", awsPrincipalArn=_CHECKED, kmsKeyArn=_CHECKED),
)
