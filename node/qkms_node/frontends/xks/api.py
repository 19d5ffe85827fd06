"""The four methods of the XKS Proxy API, below `{prefix}/kms/xks/v1`."""

import re
import time
from base64 import b64decode, b64encode
from binascii import Error as NotBase64
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

import grpc
import msgspec

from qkms_node.api.call import Call
from qkms_node.api.caller import Caller
from qkms_node.api.catalog import Api
from qkms_node.api.errors import status_code
from qkms_node.api.handlers.xks import DecryptRequest, Encrypted, EncryptRequest, KeyRequest
from qkms_node.api.operations import Operation
from qkms_node.errors import QkmsError, Unidentified
from qkms_node.frontends.http import HttpError, Request, Response
from qkms_node.frontends.xks.credentials import Credentials
from qkms_node.frontends.xks.signature import NO_MATCH, SignatureRefused, Signed, read_claim, verify

VENDOR = "qkms"
MAX_PLAINTEXT, MAX_AAD, MAX_FLEET = 65_536, 32_768, 10
_PATH = re.compile(
    r"(?P<prefix>.*)/kms/xks/v1/(?:keys/(?P<key>[^/]{1,128})/(?P<method>[a-zA-Z]+)|(?P<health>health))"
)

_INVALID = frozenset(
    {"CIPHERTEXT_REJECTED", "CIPHERTEXT_MALFORMED", "VERSION_NOT_FOUND", "VERSION_LOST", "VERSION_DESTROYED"}
)
_ERRORS = {
    "PERMISSION_DENIED": (403, "AccessDeniedException"),
    "KEY_NOT_FOUND": (404, "KeyNotFoundException"),
    "KEY_DELETED": (404, "KeyNotFoundException"),
    "ALGORITHM_UNSUITABLE": (400, "InvalidKeyUsageException"),
    "INVALID_FIELD": (400, "ValidationException"),
}
_BY_STATUS = {
    grpc.StatusCode.RESOURCE_EXHAUSTED: (429, "ThrottlingException"),
    grpc.StatusCode.UNAVAILABLE: (503, "DependencyTimeoutException"),
    grpc.StatusCode.DEADLINE_EXCEEDED: (503, "DependencyTimeoutException"),
    grpc.StatusCode.INTERNAL: (500, "InternalException"),
}
"""For all other codes. What remains is the key's own state, for which AWS services take their data offline."""

Decode = Callable[[KeyRequest, dict[str, Any]], KeyRequest]


class XksError(QkmsError):
    """A request that the API refuses by itself: status and name, with a message for the owner's log in AWS."""

    def __init__(self, status: int, name: str, message: str) -> None:
        super().__init__("INVALID_FIELD", message)
        self.status = status
        self.name = name


class XksApi:
    """See http.Frontend. `check_callers`: fields of requestMetadata with ARNs that policy must allow too."""

    max_body = 160 << 10
    """The largest plaintext and authenticated data in base64 (128 KiB), and metadata."""

    def __init__(
        self, api: Api, credentials: Credentials, prefix: str, version: str, check_callers: Sequence[str]
    ) -> None:
        self._pipeline, self._handlers = api.pipeline, api.xks
        self._credentials = credentials
        self._prefix = f"/{prefix.strip('/')}" if prefix.strip("/") else ""
        self._version = version
        self._check_callers = check_callers
        self._methods: dict[str, tuple[Operation[Any, Any], Decode, Callable[[Any], object]]] = {
            "metadata": (api.xks.metadata, lambda target, _: target, _encode_metadata),
            "encrypt": (api.xks.encrypt, _decode_encrypt, _encode_ciphertext),
            "decrypt": (api.xks.decrypt, _decode_decrypt, lambda plaintext: {"plaintext": _text(plaintext)}),
        }

    async def authenticate(self, request: Request) -> Caller:
        """Verifies the signature. The body is read only for a known access key id and a current date."""
        peer = request.caller
        if peer.issuer and not peer.principal:
            return peer  # the listener has a `client_ca`, and does not allow this certificate's name
        try:
            claim = read_claim(request.headers, time.time())
            credential = self._credentials.find(claim.access_key_id)
            if credential is None:
                raise SignatureRefused(NO_MATCH)
            signed = Signed(request.method, request.target, request.headers, await request.receive_body())
            verify(signed, claim, credential.secret_access_key)
        except SignatureRefused as refusal:
            return replace(peer, principal="", problem=str(refusal))
        name = f"accessKeys/{credential.access_key_id}"
        return replace(peer, principal=credential.principal, problem="", credential=name)

    async def serve(self, caller: Caller, request: Request) -> Response:
        """Handles one request. Raises XksError if it names no operation."""
        found = _PATH.fullmatch(request.path)
        if found is None or found["prefix"] != self._prefix:
            raise XksError(404, "InvalidUriPathException", "there is nothing at this path")
        if request.method != "POST":
            raise XksError(405, "InvalidUriPathException", "requests must be POSTs")
        if not caller.principal:
            await self._pipeline.refuse(caller, "CryptoService/Authenticate", Unidentified(caller.problem))
            return _build_error(401, "AuthenticationFailedException", caller.problem)
        if found["health"]:
            _body(request.body)
            return await self._run(Call(caller, self._handlers.health, None), self._encode_health)
        if found["method"] not in self._methods:
            raise XksError(404, "InvalidUriPathException", f"there is no method {found['method']}")
        operation, decode, encode = self._methods[found["method"]]
        call = Call(caller, operation, KeyRequest(found["key"], "", ()))
        call.traceparent = request.headers.get("traceparent", "")
        try:
            body = _body(request.body)
            call.request = self._decode_target(found["key"], found["method"], body)
            call.request = decode(call.request, body)
        except XksError as error:
            call.error = error
        return await self._run(call, encode)

    async def refuse(self, caller: Caller, request: Request, error: QkmsError) -> Response:
        """Audits the refusal if the caller is known."""
        if caller.principal:
            await self._pipeline.refuse(caller, "xks/none", error)
        return _encode_error(error)

    async def _run(self, call: Call[Any, Any], encode: Callable[[Any], object]) -> Response:
        try:
            return Response(200, msgspec.json.encode(encode(await self._pipeline.run(call))))
        except QkmsError as error:
            return _encode_error(error)

    def _decode_target(self, key_id: str, method: str, body: dict[str, Any]) -> KeyRequest:
        about = body.get("requestMetadata")
        if not isinstance(about, dict):
            raise XksError(400, "ValidationException", "requestMetadata is missing")
        # AWS asks for metadata before it creates its key.
        fields = [field for field in self._check_callers if (method, field) != ("metadata", "kmsKeyArn")]
        for field in fields:
            if not isinstance(about.get(field), str) or not about[field]:
                raise XksError(400, "ValidationException", f"requestMetadata.{field} is missing")
        return KeyRequest(key_id, str(about.get("kmsRequestId", "")), [about[field] for field in fields])

    def _encode_health(self, members: dict[str, bool]) -> dict[str, Any]:
        model = f"qkms {self._version}"
        return {
            "xksProxyFleetSize": len(members),
            "xksProxyVendor": VENDOR,
            "xksProxyModel": model,
            "ekmVendor": VENDOR,
            "ekmFleetDetails": [
                {"id": name, "model": model, "healthStatus": "ACTIVE" if healthy else "UNAVAILABLE"}
                for name, healthy in list(members.items())[:MAX_FLEET]
            ],
        }


def _decode_encrypt(target: KeyRequest, body: dict[str, Any]) -> EncryptRequest:
    plaintext, aad = _input(body, "plaintext")
    algorithm = body.get("ciphertextDataIntegrityValueAlgorithm")
    if algorithm not in (None, "SHA_256"):
        raise XksError(400, "ValidationException", "ciphertextDataIntegrityValueAlgorithm must be SHA_256")
    return EncryptRequest(target.key_id, target.request_id, target.on_behalf_of, plaintext, aad, bool(algorithm))


def _decode_decrypt(target: KeyRequest, body: dict[str, Any]) -> DecryptRequest:
    parts = [
        _read_bytes(body, name) for name in ("ciphertextMetadata", "initializationVector", "authenticationTag")
    ]
    return DecryptRequest(
        target.key_id, target.request_id, target.on_behalf_of, *_input(body, "ciphertext"), *parts
    )


def _encode_metadata(enabled: bool) -> dict[str, Any]:
    return {
        "keySpec": "AES_256",
        "keyUsage": ["ENCRYPT", "DECRYPT"],
        "keyStatus": "ENABLED" if enabled else "DISABLED",
    }


def _encode_ciphertext(encrypted: Encrypted) -> dict[str, str]:
    parts = encrypted.parts
    answer = {
        "ciphertext": _text(parts.ciphertext),
        "ciphertextMetadata": _text(parts.metadata),
        "initializationVector": _text(parts.nonce),
        "authenticationTag": _text(parts.tag),
    }
    if encrypted.integrity is not None:
        answer["ciphertextDataIntegrityValue"] = _text(encrypted.integrity)
    return answer


def _encode_error(error: QkmsError) -> Response:
    if isinstance(error, XksError):
        return _build_error(error.status, error.name, error.message)
    if isinstance(error, HttpError):
        name = "InternalException" if error.status >= 500 else "ValidationException"
        return _build_error(error.status, name, error.message)
    return _build_error(*_classify(error), f"{error.message} ({error.code})")


def _classify(error: QkmsError) -> tuple[int, str]:
    """The status and name of an error."""
    if error.code in _INVALID:
        return 400, "InvalidCiphertextException"
    return _ERRORS.get(error.code) or _BY_STATUS.get(status_code(error), (400, "InvalidStateException"))


def _build_error(status: int, name: str, message: str) -> Response:
    """An error; AWS accepts up to 511 printable characters."""
    printable = "".join(character if " " <= character <= "~" else "?" for character in message[:500])
    return Response(status, msgspec.json.encode({"errorName": name, "errorMessage": printable}))


def _body(content: bytes) -> dict[str, Any]:
    try:
        return msgspec.json.decode(content, type=dict[str, Any])
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        raise XksError(400, "ValidationException", "the body is not a JSON object") from None


def _input(body: dict[str, Any], name: str) -> tuple[bytes, bytes]:
    """The input of a cipher, and its authenticated data."""
    if body.get("encryptionAlgorithm") != "AES_GCM":
        raise XksError(400, "ValidationException", "encryptionAlgorithm must be AES_GCM")
    if name not in body:
        raise XksError(400, "ValidationException", f"{name} is missing")
    content, aad = _read_bytes(body, name), _read_bytes(body, "additionalAuthenticatedData")
    if len(content) > MAX_PLAINTEXT or len(aad) > MAX_AAD:
        limit = f"at most {MAX_PLAINTEXT} bytes, with {MAX_AAD} of authenticated data"
        raise XksError(501, "UnsupportedOperationException", f"{name} is too long: {limit}")
    return content, aad


def _read_bytes(body: dict[str, Any], name: str) -> bytes:
    value = body.get(name) or ""
    try:
        if isinstance(value, str):
            return b64decode(value, validate=True)
    except (NotBase64, ValueError):
        pass
    raise XksError(400, "ValidationException", f"{name} is not base64")


def _text(value: bytes) -> str:
    return b64encode(value).decode()
