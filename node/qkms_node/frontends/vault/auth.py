"""`auth/cert/login` and `auth/token/…-self`: who calls, and the life of access tokens.

A caller is known by its token, or else by its certificate. So a client that insists on a token may send any text
together with a certificate. A login always goes by the certificate.
"""

import time
from dataclasses import replace
from datetime import UTC
from typing import Any

from qkms.v1 import policy_pb2 as pb
from qkms_node.api.caller import Caller
from qkms_node.api.catalog import Api
from qkms_node.frontends.http import Request
from qkms_node.frontends.vault import fields
from qkms_node.frontends.vault.responses import Envelope
from qkms_node.frontends.vault.routes import READ, WRITE, Route, VaultRequest

LOGIN = "auth/cert/login"


async def authenticate(api: Api, request: Request, path: str) -> Caller:
    """Returns the caller; without a principal if it has no valid credential. Raises QkmsError TOO_STALE."""
    peer, secret = request.caller, _read_token(request)
    if path == LOGIN:
        problem = "a login needs a client certificate of a CA that this listener trusts"
    elif not secret:
        problem = "there is neither a token nor a client certificate"
    elif (caller := await api.logins.authenticate(peer, secret)) is not None:
        return caller
    else:
        problem = "the token is unknown, has expired or was revoked, or its CA is no longer trusted; log in again"
    return peer if peer.issuer else replace(peer, principal="", problem=problem)


async def log_in(call: VaultRequest) -> Envelope:
    """Exchanges a client certificate for a token with the same permissions."""
    return Envelope(auth=_encode_auth(*await call.call(call.api.logins.log_in, None)))


async def look_up(call: VaultRequest) -> Envelope:
    """Describes the caller's token."""
    token = await call.call(call.api.logins.look_up, None)
    lifetime_ms = token.max_expire_time.ToMilliseconds() - token.create_time.ToMilliseconds()
    return Envelope(
        {
            "id": _read_token(call.http),
            "accessor": token.name.removeprefix("tokens/"),
            "display_name": token.principal,
            "creation_time": token.create_time.seconds,
            "creation_ttl": token.ttl.seconds,
            "issue_time": token.create_time.ToDatetime(UTC).isoformat(),
            "expire_time": token.expire_time.ToDatetime(UTC).isoformat(),
            "ttl": _seconds_left(token),
            "explicit_max_ttl": max(1, lifetime_ms // 1000) if token.HasField("max_expire_time") else 0,
            "num_uses": 0,
            "orphan": True,
            "path": LOGIN,
            "policies": ["default"],
            "renewable": True,
            "type": "service",
        }
    )


async def renew(call: VaultRequest) -> Envelope:
    """Renews the caller's token for `increment`, or for its TTL; warns if it gets less."""
    increment = fields.duration(call.body, "increment")
    token = await call.call(call.api.logins.renew, increment)
    warnings = None
    if token.expire_time == token.max_expire_time:
        warnings = ["the TTL is capped at the token's maximum lifetime; get a new token before it ends"]
    elif increment and increment > token.ttl.ToTimedelta():
        warnings = [f"the TTL is capped at {token.ttl.seconds}s, which the token was issued with"]
    return Envelope(auth=_encode_auth(token, _read_token(call.http)), warnings=warnings)


async def revoke(call: VaultRequest) -> Envelope:
    """Ends the caller's token."""
    await call.call(call.api.logins.revoke, None)
    return Envelope()


ROUTES = (
    Route(WRITE, LOGIN, log_in, "name"),
    Route((*READ, *WRITE), "auth/token/lookup-self", look_up),
    Route(WRITE, "auth/token/renew-self", renew, "increment"),
    Route(WRITE, "auth/token/revoke-self", revoke),
)


def _read_token(request: Request) -> str:
    headers = request.headers
    return headers.get("x-vault-token", "") or headers.get("authorization", "").removeprefix("Bearer ")


def _encode_auth(token: pb.AccessToken, secret: str) -> dict[str, Any]:
    return {
        "client_token": secret,
        "accessor": token.name.removeprefix("tokens/"),
        "policies": ["default"],
        "token_policies": ["default"],
        "metadata": {"principal": token.principal},
        "lease_duration": _seconds_left(token),
        "renewable": True,
        "entity_id": "",
        "token_type": "service",
        "orphan": True,
        "num_uses": 0,
    }


def _seconds_left(token: pb.AccessToken) -> int:
    return max(1, round(token.expire_time.ToMilliseconds() / 1000 - time.time()))
