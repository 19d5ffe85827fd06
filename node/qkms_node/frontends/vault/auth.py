"""`auth/cert/login` and `auth/token/…-self`: who calls, and the life of access tokens.

A caller is known by its token, or else by its certificate. So a client that insists on a token may send any text
together with a certificate.
"""

import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

from qkms.v1 import policy_pb2 as pb
from qkms_node.api.call import new_id
from qkms_node.api.caller import Caller
from qkms_node.api.catalog import Api
from qkms_node.errors import QkmsError, Unidentified
from qkms_node.frontends.http import Request
from qkms_node.frontends.vault import fields
from qkms_node.frontends.vault.answers import Answer
from qkms_node.frontends.vault.fields import Body
from qkms_node.ledger.access_records import TokenRecord
from qkms_node.service.tokens import Tokens, drawn, hashed

LOGIN_TTL, MAX_TTL = timedelta(hours=1), timedelta(days=30)


class Unauthenticated(Unidentified):
    """The request has no valid credential, and so has not reached the pipeline."""


class Auth:
    """Identifies callers, and serves the token methods."""

    def __init__(self, tokens: Tokens, api: Api) -> None:
        self._tokens = tokens
        self._call, self._policies = api.pipeline.call, api.policies

    async def authenticate(self, request: Request) -> Caller:
        """The caller. Raises Unauthenticated."""
        token = sent_token(request)
        record = await self._tokens.find(token) if token else None
        if record is not None:
            return _caller(record)
        if request.caller.issuer:
            return request.caller
        raise Unauthenticated(
            "the token is unknown, has expired, or was revoked; log in again"
            if token
            else "there is neither a token nor a client certificate"
        )

    async def log_in(self, request: Request) -> Answer:
        """Exchanges a client certificate for a token with the same rights."""
        if not request.caller.issuer:
            raise Unauthenticated("a login needs a client certificate of this cluster's CA")
        caller, token = request.caller, drawn()
        creation = pb.CreateTokenRequest(
            request_id=new_id(),
            token_hash=hashed(token),
            principal=caller.principal,
            ttl=fields.message(LOGIN_TTL),
        )
        made = await self._call(caller, self._policies.CreateToken, creation)
        return Answer(auth=_auth(made.token, token))

    async def look_up(self, request: Request) -> Answer:
        """Describes the caller's token."""
        token = await self._own(request)
        return Answer(
            {
                "id": sent_token(request),
                "accessor": token.token_id,
                "display_name": token.principal,
                "creation_time": token.create_ms // 1000,
                "creation_ttl": token.ttl_ms // 1000,
                "issue_time": _iso(token.create_ms),
                "expire_time": _iso(token.expire_ms),
                "ttl": _left_s(token.expire_ms),
                "explicit_max_ttl": 0,
                "num_uses": 0,
                "orphan": True,
                "path": "auth/cert/login",
                "policies": ["default"],
                "renewable": True,
                "type": "service",
            }
        )

    async def renew(self, request: Request, read_body: Callable[[], Body]) -> Answer:
        """Lets the caller's token live on, for `increment` or as long as it was first given."""
        token, ttl = await self._own(request), fields.duration(read_body(), "increment")
        renewal = pb.RenewTokenRequest(
            request_id=new_id(),
            name=f"tokens/{token.token_id}",
            ttl=fields.message(min(ttl, MAX_TTL)) if ttl else None,
        )
        renewed = await self._call(_caller(token), self._policies.RenewToken, renewal)
        return Answer(auth=_auth(renewed.token, sent_token(request)))

    async def revoke(self, request: Request) -> Answer:
        """Ends the caller's token."""
        token = await self._own(request)
        revocation = pb.RevokeTokenRequest(request_id=new_id(), name=f"tokens/{token.token_id}")
        await self._call(_caller(token), self._policies.RevokeToken, revocation)
        return Answer()

    async def _own(self, request: Request) -> TokenRecord:
        record = await self._tokens.find(sent_token(request))
        if record is None:
            raise QkmsError("PERMISSION_DENIED", "this request has no valid token")
        return record


def _caller(token: TokenRecord) -> Caller:
    return Caller(
        "vault", token.principal, credential=f"tokens/{token.token_id}", expires_s=token.expire_ms / 1000
    )


def sent_token(request: Request) -> str:
    """The token in a request; empty if there is none."""
    return request.headers.get("x-vault-token", "") or request.headers.get("authorization", "").removeprefix(
        "Bearer "
    )


def _auth(token: pb.AccessToken, secret: str) -> dict[str, Any]:
    return {
        "client_token": secret,
        "accessor": token.name.removeprefix("tokens/"),
        "policies": ["default"],
        "token_policies": ["default"],
        "metadata": {"principal": token.principal},
        "lease_duration": _left_s(token.expire_time.ToMilliseconds()),
        "renewable": True,
        "entity_id": "",
        "token_type": "service",
        "orphan": True,
        "num_uses": 0,
    }


def _left_s(expire_ms: int) -> int:
    return max(1, round(expire_ms / 1000 - time.time()))


def _iso(time_ms: int) -> str:
    return datetime.fromtimestamp(time_ms / 1000, UTC).isoformat()
