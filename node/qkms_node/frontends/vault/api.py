"""The paths of Vault's API, each with its method. Everything else is answered as if it were not mounted."""

import re
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import Any

import msgspec

from qkms_node.api.caller import Caller
from qkms_node.errors import InvalidField, QkmsError, Unidentified
from qkms_node.frontends.http import HttpError, Request, Response
from qkms_node.frontends.vault import answers, hashes
from qkms_node.frontends.vault.answers import Answer
from qkms_node.frontends.vault.auth import Auth
from qkms_node.frontends.vault.encryption import Encryption
from qkms_node.frontends.vault.fields import Body
from qkms_node.frontends.vault.items import items_of
from qkms_node.frontends.vault.keys import Keys
from qkms_node.frontends.vault.macs import Macs
from qkms_node.frontends.vault.signing import Signing
from qkms_node.rpc.local_calls import LocalCalls
from qkms_node.service.tokens import Tokens

NAME = r"(?P<name>[^/]+)"
LATER = r"(?:/(?P<more>[^/]+))?"
WRITES, READS, LISTS = ("POST", "PUT"), ("GET",), ("LIST",)
_OPEN = ("sys/health", "sys/seal-status", "sys/leader")


@dataclass(frozen=True)
class Standing:
    """What this node says about itself without authentication."""

    cluster_id: str
    version: str
    sealed: bool
    ready: bool


@dataclass(frozen=True)
class _Route:
    methods: tuple[str, ...]
    path: re.Pattern[str]
    serve: Callable[..., Any]


class VaultApi:
    """Serves requests below `/v1`."""

    def __init__(self, calls: LocalCalls, tokens: Tokens, standing: Callable[[], Standing]) -> None:
        self._auth, self._calls = Auth(tokens, calls), calls
        self._standing = standing
        crypto, keys, signing, macs = Encryption(calls), Keys(calls), Signing(calls), Macs(calls)
        self._routes = [
            _Route(methods, re.compile(path), serve)
            for methods, path, serve in (
                (WRITES, f"transit/encrypt/{NAME}", lambda who, body, name: crypto.encrypt(who, name, body)),
                (WRITES, f"transit/decrypt/{NAME}", lambda who, body, name: crypto.decrypt(who, name, body)),
                (WRITES, f"transit/rewrap/{NAME}", lambda who, body, name: crypto.rewrap(who, name, body)),
                (
                    WRITES,
                    f"transit/datakey/(?P<kind>[^/]+)/{NAME}",
                    lambda who, body, kind, name: crypto.data_key(who, kind, name, body),
                ),
                (
                    WRITES,
                    f"transit/hmac/{NAME}{LATER}",
                    lambda who, body, name, more: macs.make(who, name, more or "", body),
                ),
                (
                    WRITES,
                    f"transit/sign/{NAME}{LATER}",
                    lambda who, body, name, more: signing.sign(who, name, more or "", body),
                ),
                (
                    WRITES,
                    f"transit/verify/{NAME}{LATER}",
                    lambda who, body, name, more: (macs if _has_macs(body) else signing).verify(
                        who, name, more or "", body
                    ),
                ),
                (
                    WRITES,
                    r"(?:transit|sys/tools)/random(?:/(?P<source>[a-z]+))?(?:/(?P<count>[0-9]{1,9}))?",
                    lambda who, body, source, count: hashes.random(
                        calls, who, source or "", int(count or 0), body
                    ),
                ),
                (
                    WRITES,
                    r"(?:transit|sys/tools)/hash(?:/(?P<algorithm>[^/]+))?",
                    lambda who, body, algorithm: hashes.hashed(algorithm or "", body),
                ),
                (LISTS, "transit/keys/?", lambda who, body: keys.names(who)),
                (WRITES, f"transit/keys/{NAME}", lambda who, body, name: keys.create(who, name, body)),
                (READS, f"transit/keys/{NAME}", lambda who, body, name: keys.read(who, name)),
                (WRITES, f"transit/keys/{NAME}/rotate", lambda who, body, name: keys.rotate(who, name)),
                (WRITES, f"transit/keys/{NAME}/config", lambda who, body, name: keys.configure(who, name, body)),
                (("DELETE",), f"transit/keys/{NAME}", _refuse_deletion),
                (
                    READS,
                    f"transit/export/(?P<kind>[^/]+)/{NAME}{LATER}",
                    lambda who, body, kind, name, more: keys.export(who, kind, name, more or ""),
                ),
            )
        ]

    async def authenticate(self, request: Request) -> Caller:
        """See http.Frontend."""
        if request.path.removeprefix("/v1/").rstrip("/") in _OPEN:
            return Caller("vault")
        try:
            return replace(request.caller, principal=await self._auth.principal(request), problem="")
        except Unidentified as error:
            return replace(request.caller, principal="", problem=error.message)

    async def refuse(self, caller: Caller, request: Request, error: QkmsError) -> Response:
        """See http.Frontend."""
        return (
            answers.errors(error.status, error.message) if isinstance(error, HttpError) else answers.refused(error)
        )

    async def serve(self, caller: Caller, request: Request) -> Response:
        """Handles one request."""
        path = request.path.removeprefix("/v1/").rstrip("/")
        method = "LIST" if request.method == "GET" and request.query.get("list") == "true" else request.method
        try:
            if request.headers.get("x-vault-namespace", "").strip("/") not in ("", "root"):
                raise InvalidField(
                    "X-Vault-Namespace", "is not supported: give each team keys with a prefix instead"
                )
            if request.headers.get("x-vault-wrap-ttl"):
                raise InvalidField("X-Vault-Wrap-TTL", "is not supported: answers are not wrapped")
            open_answer = self._open(request, path)
            if open_answer is not None:
                return open_answer
            body = _body(request.body)
            answer = await self._own(request, method, path, body)
            if answer is None:
                answer = await self._transit(caller, method, path, body)
            if answer is None:
                return answers.errors(404, f"there is no {method} {path}: this is the transit engine alone")
            return answers.respond(answer)
        except Unidentified as error:
            await self._calls.stranger("PolicyService/Authenticate")
            return answers.refused(error)
        except QkmsError as error:
            return answers.refused(error)

    def _open(self, request: Request, path: str) -> Response | None:
        """What needs no authentication."""
        if path == "sys/health":
            return _health(self._standing(), request)
        if path == "sys/seal-status":
            return answers.said(_seal_status(self._standing()))
        if path == "sys/leader":
            # Every node serves every request, so clients need not look for another.
            return answers.said({"ha_enabled": False, "is_self": True, "leader_address": ""})
        return None

    async def _own(self, request: Request, method: str, path: str, body: dict[str, Any]) -> Answer | None:
        """What concerns the caller's own token."""
        match path, method in WRITES:
            case "auth/cert/login", True:
                return await self._auth.log_in(request)
            case "auth/token/lookup-self", _:
                return await self._auth.look_up(request)
            case "auth/token/renew-self", True:
                return await self._auth.renew(request, body)
            case "auth/token/revoke-self", True:
                return await self._auth.revoke(request)
        return None

    async def _transit(self, caller: Caller, method: str, path: str, body: dict[str, Any]) -> Answer | None:
        principal = caller.principal
        if not principal:
            raise Unidentified(caller.problem)
        for route in self._routes:
            found = route.path.fullmatch(path) if method in route.methods else None
            if found is not None:
                answer = route.serve(principal, body, **found.groupdict())
                made: Answer = await answer if isinstance(answer, Awaitable) else answer
                return made
        return None


def _body(content: bytes) -> dict[str, Any]:
    if not content:
        return {}
    try:
        return msgspec.json.decode(content, type=dict[str, Any] | None) or {}  # `vault write -force` sends null
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        raise InvalidField("body", "is not a JSON object") from None


def _has_macs(body: Body) -> bool:
    return all(item.get("hmac") for item in items_of(body) or (dict(body),))


def _refuse_deletion(who: str, body: object, name: str) -> Answer:
    raise QkmsError(
        "DELETION_PROTECTED",
        f"keys/{name} cannot be deleted here: destroy its versions with `qkms keys destroy`, which can be undone",
    )


def _health(standing: Standing, request: Request) -> Response:
    status = 503 if standing.sealed or not standing.ready else 200
    status = int(code) if status == 503 and (code := request.query.get("sealedcode", "")).isdecimal() else status
    said = {
        "initialized": standing.ready or standing.sealed,
        "sealed": standing.sealed,
        "standby": False,
        "performance_standby": False,
        "server_time_utc": int(time.time()),
        "version": standing.version,
        "cluster_name": standing.cluster_id,
        "cluster_id": standing.cluster_id,
    }
    return answers.said(said, status if 200 <= status < 600 else 503)


def _seal_status(standing: Standing) -> dict[str, Any]:
    return {
        "type": "qkms",
        "initialized": True,
        "sealed": standing.sealed,
        "t": 0,
        "n": 0,
        "progress": 0,
        "nonce": "",
        "version": standing.version,
        "migration": False,
        "cluster_name": standing.cluster_id,
        "cluster_id": standing.cluster_id,
        "recovery_seal": False,
        "storage_type": "raft",
    }
