"""The paths of Vault's API, each with its method. Everything else is answered as if it were not mounted."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any
from urllib.parse import unquote

import msgspec

from qkms_node.api.caller import Caller
from qkms_node.api.catalog import Api
from qkms_node.errors import InvalidField, QkmsError, Unidentified
from qkms_node.frontends.http import HttpError, Request, Response
from qkms_node.frontends.vault import (
    auth,
    capabilities,
    certificates,
    deletion,
    encryption,
    exports,
    fields,
    hashes,
    keys,
    logins,
    mounts,
    responses,
    signing,
    system,
    tokens,
    transfer,
)
from qkms_node.frontends.vault.router import Router, clean_path
from qkms_node.frontends.vault.routes import WRITE, VaultRequest

MAX_VALUES = 32_768
"""JSON values in a request. Each takes twenty times the memory of its text."""

ROUTES = (
    *encryption.ROUTES,
    *signing.ROUTES,
    *hashes.ROUTES,
    *keys.ROUTES,
    *deletion.ROUTES,
    *exports.ROUTES,
    *transfer.ROUTES,
    *certificates.ROUTES,
    *mounts.ROUTES,
    *tokens.ROUTES,
    *logins.ROUTES,
    *system.ROUTES,
    *capabilities.ROUTES,
)
DECLARATIONS = (
    *(route.declared for route in ROUTES),
    *(each.declared for each in encryption.ITEMS + signing.ITEMS),
    mounts.CONFIG,
    system.HEALTH,
)
_ROUTER = Router(ROUTES)
_DECODER = msgspec.json.Decoder(dict[str, Any] | None)


class VaultApi:
    """Serves requests below `/v1`."""

    max_body = 4 << 20

    def __init__(self, api: Api, read_status: Callable[[], system.NodeStatus]) -> None:
        self._api = api
        self._read_status = read_status

    async def authenticate(self, request: Request) -> Caller:
        """See http.Frontend."""
        path = _read_path(request)
        if path in system.PUBLIC:
            return Caller("vault")
        if logins.is_login(path):  # as in Vault, other credentials do not count, not even bad ones
            if request.method in WRITE:
                request.body = await request.receive_body(logins.MAX_BODY)
            return Caller("vault", tls_group=request.caller.tls_group, address=request.caller.address)
        return await auth.authenticate(self._api, request, path)

    async def refuse(self, caller: Caller, request: Request, error: QkmsError) -> Response:
        """See http.Frontend."""
        if caller.principal:
            await self._api.pipeline.refuse(caller, "vault/none", error)
        return (
            responses.encode_errors(error.status, error.message)
            if isinstance(error, HttpError)
            else self._release_client(responses.encode_refusal(error))
        )

    async def serve(self, caller: Caller, request: Request) -> Response:
        """Handles one request."""
        return self._release_client(await self._serve(caller, request))

    def _release_client(self, response: Response) -> Response:
        """Closes the connection if this node serves no keys, because Vault's client would retry on it forever.

        A load balancer can choose another node only for a new connection.
        """
        if response.status != 503:
            return response
        node = self._read_status()
        return replace(response, is_last=node.sealed or node.refuses or not node.has_quorum)

    async def _serve(self, caller: Caller, request: Request) -> Response:
        path = _read_path(request)
        try:
            method = "LIST" if request.method == "GET" and fields.flag(request.query, "list") else request.method
            if request.headers.get("x-vault-namespace", "").strip("/") not in ("", "root"):
                raise InvalidField("X-Vault-Namespace", "is not supported: give each team a mount instead")
            if request.query.get("help"):
                raise InvalidField("help", "is not supported: the manual lists all paths and fields")
            if request.headers.get("x-vault-wrap-ttl"):
                raise InvalidField("X-Vault-Wrap-TTL", "is not supported: responses are not wrapped")
            if path in system.PUBLIC:
                return system.serve_public(path, request, self._read_status())
            call = VaultRequest(self._api, caller, request, "", {})
            if not caller.principal and logins.is_login(path):
                if not logins.is_served(path):
                    raise await logins.refuse(call)
            elif not caller.principal:
                refusal = Unidentified(caller.problem)
                raise await self._api.pipeline.refuse(caller, "PolicyService/Authenticate", refusal)
            return await self._dispatch(call, method, path)
        except QkmsError as error:
            return responses.encode_refusal(error, is_read=request.method == "GET")

    async def _dispatch(self, call: VaultRequest, method: str, path: str) -> Response:
        readings = _ROUTER.match(path)
        if "" not in readings:
            call.mount = await mounts.find(call, list(readings))
        if call.mount not in readings:
            advice = "enable its mount first" if readings else "this server has only the transit engine"
            if path.startswith("auth/"):
                advice = "auth methods have no settings or roles here; use `qkms issuer` and `qkms role`"
            return responses.encode_errors(404, f'no handler for route "{path[:300]}": {advice}')
        for route, parameters in readings[call.mount]:
            if method in route.methods:
                call.body = route.admit(_read_fields(call.http), parameters, call.warnings)
                return responses.respond(await route.serve(call), route.mount_type, call.warnings)
        return responses.encode_errors(405, f"unsupported operation: {method} {path[:300]}")


def _read_path(request: Request) -> str:
    """Returns the request's cleaned path.

    A target such as `//v1/sys/health` is read directly, because a URL parser would take `v1` for a host.
    """
    has_slashes = request.target.startswith("//")
    return clean_path(unquote(request.target.partition("?")[0]) if has_slashes else request.path)


def _read_fields(request: Request) -> dict[str, Any]:
    """As in Vault, writes have their fields in the body, and other requests in the query."""
    if request.method in WRITE:
        return _body(request.body)
    return {name: value for name, value in request.query.items() if name != "list"}


def _body(content: bytes) -> dict[str, Any]:
    if not content:
        return {}
    if len(content) > MAX_VALUES and sum(map(content.count, (b",", b"[", b"{"))) > MAX_VALUES:
        raise InvalidField("body", f"has more than {MAX_VALUES} values; send smaller batches")
    try:
        return _DECODER.decode(content) or {}  # `vault write -force` sends null
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        raise InvalidField("body", "is not a JSON object") from None
