"""The four methods of the XKS Proxy API, below `{prefix}/kms/xks/v1`."""

import re
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

import grpc
import msgspec

from qkms_node.access.aws_callers import list_names
from qkms_node.api.call import Call
from qkms_node.api.caller import Caller
from qkms_node.api.catalog import Api
from qkms_node.api.errors import status_code
from qkms_node.api.handlers.xks import DecryptRequest, Encrypted, EncryptRequest, KeyRequest
from qkms_node.api.operations import Operation
from qkms_node.errors import QkmsError, Unidentified
from qkms_node.frontends.http import HttpError, Request, Response
from qkms_node.frontends.xks import requests
from qkms_node.frontends.xks.credentials import Credentials
from qkms_node.frontends.xks.ping import PING_PATH, Ping
from qkms_node.frontends.xks.requests import XksError
from qkms_node.frontends.xks.signature import NO_MATCH, SignatureRefused, Signed, read_claim, verify

VENDOR = "qkms"
MAX_FLEET = 10
_KEY_ID = re.compile(r"[A-Za-z0-9._-]{1,128}")
_PATH = re.compile(r"(?P<prefix>.*)/kms/xks/v1/(?:keys/(?P<key>[^/]+)/(?P<method>[a-zA-Z]+)|health)")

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

Decode = Callable[[str, bytes], KeyRequest | None]
"""Decodes a key id and a body."""


class XksApi:
    """Serves the XKS Proxy API; see http.Frontend.

    `check_callers` names the fields of requestMetadata whose ARNs the policy must allow too.
    """

    max_body = 160 << 10
    """The largest plaintext and authenticated data in base64 (128 KiB), and metadata."""

    def __init__(
        self, api: Api, credentials: Credentials, prefix: str, version: str, check_callers: Sequence[str]
    ) -> None:
        self._pipeline = api.pipeline
        self._handlers = api.xks
        self._credentials = credentials
        self._prefix = f"/{prefix.strip('/')}" if prefix.strip("/") else ""
        self._version = version
        self._check_callers = check_callers
        self._methods: dict[str | None, tuple[Operation[Any, Any], Decode, Callable[[Any], object]]] = {
            None: (api.xks.health, _decode_health, self._encode_health),
            "metadata": (api.xks.metadata, self._decode_metadata, _encode_metadata),
            "encrypt": (api.xks.encrypt, self._decode_encrypt, _encode_ciphertext),
            "decrypt": (api.xks.decrypt, self._decode_decrypt, lambda plaintext: {"plaintext": plaintext}),
        }
        self._ping = Ping(api.xks.is_serving)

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
            signed = Signed(
                request.method, request.target, request.headers, await request.receive_body(self.max_body)
            )
            verify(signed, claim, credential.secret_access_key)
        except SignatureRefused as refusal:
            return replace(peer, principal="", problem=str(refusal))
        request.body = signed.body  # for the audit, if the listener refuses the request
        name = f"accessKeys/{credential.access_key_id}"
        return replace(peer, principal=credential.principal, problem="", credential=name)

    async def serve(self, caller: Caller, request: Request) -> Response:
        """Handles one request. Raises XksError if it names no operation."""
        if request.path == PING_PATH:
            return await self._ping.serve(caller, request)
        found = _PATH.fullmatch(request.path)
        if found is None or found["prefix"] != self._prefix:
            raise XksError(404, "InvalidUriPathException", "there is nothing at this path")
        if request.method != "POST":
            raise XksError(405, "InvalidUriPathException", "requests must be POSTs")
        if not caller.principal:
            await self._pipeline.refuse(caller, "CryptoService/Authenticate", Unidentified(caller.problem))
            return _build_error(401, "AuthenticationFailedException", caller.problem)
        if found["method"] not in self._methods:
            raise XksError(404, "InvalidUriPathException", f"there is no method {found['method']}")
        operation, decode, encode = self._methods[found["method"]]
        call = Call(caller, operation, None, len(request.body))
        call.traceparent = request.headers.get("traceparent", "")
        call.metadata = requests.read_audited(request.body)
        call.request_id = call.metadata.get("kmsRequestId", "")
        try:
            if key_id := found["key"]:
                if not _KEY_ID.fullmatch(key_id):
                    raise XksError(400, "ValidationException", "a key id of XKS is 1 to 128 of A-Z a-z 0-9 . _ -")
                call.resource = f"keys/{key_id}"
            call.request = decode(key_id, request.body)
        except XksError as error:
            call.refuse(error)
        try:
            return Response(200, msgspec.json.encode(encode(await self._pipeline.run(call))))
        except QkmsError as error:
            is_denied = error.code == "PERMISSION_DENIED" and bool(call.decisions)
            if is_denied and not self._handlers.is_in_key_store(caller, key_id):
                # The same response whether or not the key exists.
                problem = f"keys/{key_id} does not exist, or no rule allows {caller.principal} to use it"
                return _build_error(404, "KeyNotFoundException", f"{problem} ({error.code})")
            return _encode_error(error)

    async def refuse(self, caller: Caller, request: Request, error: QkmsError) -> Response:
        """Audits the refusal if the caller is known."""
        if caller.principal:
            await self._pipeline.refuse(caller, "xks/none", error, requests.read_audited(request.body))
        return _encode_error(error)

    def _decode_metadata(self, key_id: str, content: bytes) -> KeyRequest:
        about = requests.decode(content, requests.GetKeyMetadata).request_metadata
        # AWS asks for metadata before it creates its key.
        return KeyRequest(key_id, self._list_callers(about, with_key=False))

    def _decode_encrypt(self, key_id: str, content: bytes) -> EncryptRequest:
        body = requests.decode(content, requests.Encrypt)
        return EncryptRequest(
            key_id,
            self._list_callers(body.request_metadata),
            body.plaintext,
            body.additional_authenticated_data or b"",
            with_integrity=body.ciphertext_data_integrity_value_algorithm is not None,
        )

    def _decode_decrypt(self, key_id: str, content: bytes) -> DecryptRequest:
        body = requests.decode(content, requests.Decrypt)
        return DecryptRequest(
            key_id,
            self._list_callers(body.request_metadata),
            body.ciphertext,
            body.additional_authenticated_data or b"",
            body.ciphertext_metadata or b"",
            body.initialization_vector or b"",
            body.authentication_tag or b"",
        )

    def _list_callers(self, about: requests.KeyMetadata, *, with_key: bool = True) -> list[tuple[str, ...]]:
        key_arn = about.kms_key_arn or ""
        callers = {"awsPrincipalArn": list_names(about.aws_principal_arn, key_arn), "kmsKeyArn": (key_arn,)}
        checked = [field for field in self._check_callers if with_key or field != "kmsKeyArn"]
        for field in checked:
            if not 0 < len(callers[field][0]) <= requests.MAX_ARN:
                raise XksError(400, "ValidationException", f"requestMetadata.{field} is empty or too long")
        return [callers[field] for field in checked]

    def _encode_health(self, statuses: dict[str, str]) -> dict[str, Any]:
        model = f"qkms {self._version}"
        return {
            "xksProxyFleetSize": len(statuses),
            "xksProxyVendor": VENDOR,
            "xksProxyModel": model,
            "ekmVendor": VENDOR,
            "ekmFleetDetails": [
                {"id": name, "model": model, "healthStatus": status}
                for name, status in list(statuses.items())[:MAX_FLEET]
            ],
        }


def _decode_health(_: str, content: bytes) -> None:
    requests.decode(content, requests.GetHealthStatus)


def _encode_metadata(enabled: bool) -> dict[str, Any]:
    return {
        "keySpec": "AES_256",
        "keyUsage": ["ENCRYPT", "DECRYPT"],
        "keyStatus": "ENABLED" if enabled else "DISABLED",
    }


def _encode_ciphertext(encrypted: Encrypted) -> dict[str, bytes]:
    """msgspec encodes bytes in base64."""
    parts = encrypted.parts
    answer = {
        "ciphertext": parts.ciphertext,
        "ciphertextMetadata": parts.metadata,
        "initializationVector": parts.nonce,
        "authenticationTag": parts.tag,
    }
    if encrypted.integrity is not None:
        answer["ciphertextDataIntegrityValue"] = encrypted.integrity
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
    body = msgspec.json.encode({"errorName": name, "errorMessage": printable})
    return Response(status, body, {"Allow": "POST"} if status == 405 else {})
