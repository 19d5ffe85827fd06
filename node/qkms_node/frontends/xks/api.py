"""The four methods of the XKS Proxy API, below `{prefix}/kms/xks/v1`."""

import re
import secrets
import time
from base64 import b64decode, b64encode
from binascii import Error as NotBase64
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import grpc
import msgspec

from qkms.v1 import key_pb2
from qkms_node.access.guard import Guard
from qkms_node.api.caller import Caller
from qkms_node.api.catalog import Api
from qkms_node.api.errors import status_code
from qkms_node.api.operations import Operation
from qkms_node.errors import QkmsError, Unidentified
from qkms_node.frontends.http import HttpError, Request, Response
from qkms_node.frontends.xks import cipher
from qkms_node.frontends.xks.credentials import Credentials
from qkms_node.frontends.xks.signature import NO_MATCH, SignatureRefused, Signed, read_claim, verify
from qkms_node.service.crypto.message_keys import MessageKeys

VENDOR = "qkms"
CONTEXT = {"purpose": "aws-xks"}
MAX_PLAINTEXT, MAX_AAD, MAX_FLEET = 65_536, 32_768, 10
MAX_BODY = 160 << 10
"""The largest plaintext and authenticated data in base64 (128 KiB), and metadata."""
_PATH = re.compile(
    r"(?P<prefix>.*)/kms/xks/v1/(?:keys/(?P<key>[^/]{1,128})/(?P<method>[a-zA-Z]+)|(?P<health>health))"
)

_ACTIONS = {"metadata": "keys.get", "encrypt": "crypto.encrypt", "decrypt": "crypto.decrypt"}
_INVALID = frozenset({"CIPHERTEXT_REJECTED", "CIPHERTEXT_MALFORMED", "VERSION_NOT_FOUND", "VERSION_DESTROYED"})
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


class XksError(QkmsError):
    """An error of the API: its status and name, with a message for the owner's log in AWS.

    `code`: that in this node's log, audit and metrics.
    """

    def __init__(self, status: int, name: str, message: str, code: str = "INVALID_FIELD") -> None:
        super().__init__(code, message)
        self.status = status
        self.name = name


def _altered() -> XksError:
    return XksError(
        *(400, "InvalidCiphertextException", "the ciphertext or its authenticated data was altered"),
        code="CIPHERTEXT_REJECTED",
    )


@dataclass(frozen=True)
class Member:
    """A node, as the health report shows it."""

    name: str
    healthy: bool


@dataclass(frozen=True)
class About:
    """What the audit records of a request."""

    name: str
    request_id: str


class XksApi:
    """Serves AWS KMS. `check_callers`: fields of requestMetadata with ARNs that policy must allow too."""

    def __init__(
        self,
        api: Api,
        guard: Guard,
        keys: MessageKeys,
        credentials: Credentials,
        members: Callable[[], Sequence[Member]],
        prefix: str,
        version: str,
        check_callers: Sequence[str],
    ) -> None:
        self._api = api
        self._guard = guard
        self._keys = keys
        self._credentials = credentials
        self._members = members
        self._prefix = f"/{prefix.strip('/')}" if prefix.strip("/") else ""
        self._version = version
        self._check_callers = check_callers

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
        """Handles one request. Raises QkmsError."""
        found = _PATH.fullmatch(request.path)
        if found is None or found["prefix"] != self._prefix:
            raise XksError(404, "InvalidUriPathException", "there is nothing at this path")
        if request.method != "POST":
            raise XksError(405, "InvalidUriPathException", "requests must be POSTs")
        if not caller.principal:
            await self._api.pipeline.refuse(caller, "CryptoService/Authenticate", Unidentified(""))
            raise XksError(401, "AuthenticationFailedException", caller.problem)
        body = _body(request.body)
        if found["health"]:
            return said(self._health())
        return said(await self._used(caller.principal, found["key"], found["method"], body))

    async def refuse(self, caller: Caller, request: Request, error: QkmsError) -> Response:
        """See http.Frontend."""
        if isinstance(error, XksError):
            return refused(error.status, error.name, error.message)
        if isinstance(error, HttpError):
            return malformed(error.status, error.message)
        return refused(*_shown(error), f"{error.message} ({error.code})")

    async def _used(self, principal: str, key_id: str, method: str, body: dict[str, Any]) -> dict[str, Any]:
        about = body.get("requestMetadata")
        if not isinstance(about, dict):
            raise XksError(400, "ValidationException", "requestMetadata is missing")
        if method not in _ACTIONS:
            raise XksError(404, "InvalidUriPathException", f"there is no method {method}")
        described = About(f"keys/{key_id}", str(about.get("kmsRequestId", "")))
        if method == "metadata":
            if self._check_callers:
                checked = partial(self._require_callers, about, method, key_id)
                await self._run(principal, "KeyService/GetKey", described, checked)
            return await self._metadata(principal, key_id)

        def work() -> dict[str, Any]:
            self._require_callers(about, method, key_id)
            return (self._encrypt if method == "encrypt" else self._decrypt)(principal, key_id, body)

        answer: dict[str, Any] = await self._run(principal, f"CryptoService/{method.title()}", described, work)
        return answer

    async def _run(self, principal: str, method: str, about: About, work: Callable[[], Any]) -> Any:
        operation: Operation[About, Any] = Operation(lambda *_: work(), (), False, False, method)
        return await self._api.pipeline.call(Caller("xks", principal), operation, about)

    def _require_callers(self, about: dict[str, Any], method: str, key_id: str) -> None:
        """Checks the rights of the callers in AWS. Within a recorded call, so that the audit has the decisions."""
        for field in self._check_callers:
            if method == "metadata" and field == "kmsKeyArn":
                continue  # AWS asks before it creates its key
            caller = about.get(field)
            if not isinstance(caller, str) or not caller:
                raise XksError(400, "ValidationException", f"requestMetadata.{field} is missing")
            self._guard.require(caller, _ACTIONS[method], key_id)

    async def _metadata(self, principal: str, key_id: str) -> dict[str, Any]:
        request = key_pb2.GetKeyRequest(name=f"keys/{key_id}")
        key = (await self._api.pipeline.call(Caller("xks", principal), self._api.keys.GetKey, request)).key
        if key.algorithm != key_pb2.AES_256_GCM:
            raise XksError(400, "InvalidKeyUsageException", f"keys/{key_id} is no key for AES-256-GCM")
        enabled = key.state == key_pb2.KEY_STATE_ENABLED and key.primary_version
        return {
            "keySpec": "AES_256",
            "keyUsage": ["ENCRYPT", "DECRYPT"],
            "keyStatus": "ENABLED" if enabled else "DISABLED",
        }

    def _encrypt(self, principal: str, key_id: str, body: dict[str, Any]) -> dict[str, Any]:
        plaintext, aad = _input(body, "plaintext")
        wants_integrity = body.get("ciphertextDataIntegrityValueAlgorithm")
        if wants_integrity not in (None, "SHA_256"):
            raise XksError(400, "ValidationException", "ciphertextDataIntegrityValueAlgorithm must be SHA_256")
        salt, nonce = secrets.token_bytes(cipher.SALT_BYTES), secrets.token_bytes(cipher.NONCE_BYTES)
        key, version = self._keys.to_encrypt(principal, key_id, CONTEXT, salt)
        parts = cipher.seal(key, plaintext, aad, cipher.metadata(version.version, salt), nonce)
        answer = {
            "ciphertext": _text(parts.ciphertext),
            "ciphertextMetadata": _text(parts.metadata),
            "initializationVector": _text(parts.nonce),
            "authenticationTag": _text(parts.tag),
        }
        if wants_integrity:
            # Computed before the trial: damage in between then shows, because AWS computes the value again.
            value = cipher.integrity(parts, aad)
            if cipher.open_sealed(key, parts, aad) != plaintext:
                raise XksError(500, "InternalException", "the new ciphertext does not decrypt", "INTERNAL")
            answer["ciphertextDataIntegrityValue"] = _text(value)
        return answer

    def _decrypt(self, principal: str, key_id: str, body: dict[str, Any]) -> dict[str, Any]:
        ciphertext, aad = _input(body, "ciphertext")
        about, nonce, tag = (
            _octets(body, name) for name in ("ciphertextMetadata", "initializationVector", "authenticationTag")
        )
        if len(nonce) != cipher.NONCE_BYTES or len(tag) != cipher.TAG_BYTES:
            raise _altered()
        try:
            number, salt = cipher.version_and_salt(about)
            key = self._keys.to_decrypt(principal, key_id, number, CONTEXT, salt)
            return {"plaintext": _text(cipher.open_sealed(key, cipher.Parts(ciphertext, about, nonce, tag), aad))}
        except cipher.Altered:
            raise _altered() from None

    def _health(self) -> dict[str, Any]:
        members = self._members()
        return {
            "xksProxyFleetSize": len(members),
            "xksProxyVendor": VENDOR,
            "xksProxyModel": f"qkms {self._version}",
            "ekmVendor": VENDOR,
            "ekmFleetDetails": [
                {
                    "id": member.name,
                    "model": f"qkms {self._version}",
                    "healthStatus": "ACTIVE" if member.healthy else "UNAVAILABLE",
                }
                for member in members[:MAX_FLEET]
            ],
        }


def _shown(error: QkmsError) -> tuple[int, str]:
    """The status and name of an error."""
    if error.code in _INVALID:
        return 400, "InvalidCiphertextException"
    return _ERRORS.get(error.code) or _BY_STATUS.get(status_code(error), (400, "InvalidStateException"))


def said(content: object, status: int = 200) -> Response:
    """A response in JSON."""
    return Response(status, msgspec.json.encode(content))


def refused(status: int, name: str, message: str) -> Response:
    """An error; AWS accepts up to 511 printable characters."""
    printable = "".join(character if " " <= character <= "~" else "?" for character in message)
    return said({"errorName": name, "errorMessage": printable[:500]}, status)


def malformed(status: int, message: str) -> Response:
    """The answer to a request that is no valid HTTP, or whose handling failed."""
    return refused(status, "InternalException" if status >= 500 else "ValidationException", message)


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
    content, aad = _octets(body, name), _octets(body, "additionalAuthenticatedData")
    if len(content) > MAX_PLAINTEXT or len(aad) > MAX_AAD:
        most = f"at most {MAX_PLAINTEXT} bytes, with {MAX_AAD} of authenticated data"
        raise XksError(501, "UnsupportedOperationException", f"{name} is too long: {most}")
    return content, aad


def _octets(body: dict[str, Any], name: str) -> bytes:
    value = body.get(name) or ""
    try:
        if isinstance(value, str):
            return b64decode(value, validate=True)
    except (NotBase64, ValueError):
        pass
    raise XksError(400, "ValidationException", f"{name} is not base64")


def _text(value: bytes) -> str:
    return b64encode(value).decode()
