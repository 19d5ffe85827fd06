"""`auth/cert/login` and `auth/token/…`: the life of access tokens.

A token has the permissions of its principal, so its only policy is `default`. Its accessor is its id.
"""

import re
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any

from qkms_node.api.handlers.logins import MAX_ACCESSORS, NewToken, Target, TokenOptions, TokenRecord
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.frontends.vault import fields
from qkms_node.frontends.vault.auth import LOGIN, read_token
from qkms_node.frontends.vault.responses import Envelope
from qkms_node.frontends.vault.routes import LIST, READ, WRITE, Route, VaultRequest

MAX_DISPLAY_NAME = 128
MAX_METADATA_PAIRS = 16
MAX_METADATA_BYTES = 512

_POLICIES = ["default"]
_ACCESSOR = re.compile(r"[0-9a-f]{32}")

Select = Callable[[VaultRequest], Target]


async def log_in(call: VaultRequest) -> Envelope:
    """Exchanges a client certificate for a token with the same permissions."""
    return Envelope(auth=encode_auth(*await call.call(call.api.logins.log_in, None)))


async def create(call: VaultRequest, *, orphan: bool = False) -> Envelope:
    """Creates a child of the caller's token, or a login for a caller with only a certificate."""
    body = call.body
    if body.get("policies") not in (None, "", "default", [], _POLICIES):
        raise InvalidField(
            "policies",
            "must be a subset of the parent's, which has only default; for fewer permissions, "
            "create a token for another principal with `qkms token create`",
        )
    if fields.text(body, "type") not in ("", "service"):
        raise InvalidField("type", "must be service")
    ttl = fields.duration(body, "period") or fields.duration(body, "ttl") or fields.duration(body, "lease")
    options = TokenOptions("", fields.flag(body, "renewable", True), _read_name(body), _read_metadata(body))
    wanted = NewToken(
        options, ttl, fields.duration(body, "explicit_max_ttl"), orphan or fields.flag(body, "no_parent")
    )
    token, secret = await call.call(call.api.logins.log_in, wanted)
    granted = timedelta(milliseconds=token.expire_ms - token.create_ms)
    if ttl and granted < ttl:
        call.warnings.append(
            f"the TTL is capped at {granted.total_seconds():.0f}s by explicit_max_ttl, "
            "the end of your own token or certificate, or the limit of 30 days"
        )
    return Envelope(auth=encode_auth(token, secret))


async def look_up(select: Select, call: VaultRequest) -> Envelope:
    """Describes a token."""
    target = select(call)
    try:
        token = await call.call(call.api.logins.look_up, target)
    except QkmsError as error:
        raise _translate(error, target, QkmsError("PERMISSION_DENIED", "bad token")) from None
    options = token.options
    return Envelope(
        {
            "id": _find_secret(call, target),
            "accessor": token.token_id,
            "display_name": options.display_name if options else token.principal,
            "creation_time": token.create_ms // 1000,
            "creation_ttl": token.ttl_ms // 1000,
            "issue_time": _encode_time(token.create_ms),
            "expire_time": _encode_time(token.expire_ms),
            "ttl": _seconds_left(token),
            "entity_id": "",
            "explicit_max_ttl": max(1, (end - token.create_ms) // 1000) if (end := token.max_expire_ms) else 0,
            "meta": _encode_metadata(token),
            "num_uses": 0,
            "orphan": not token.parent,
            "path": "auth/token/create" if options else "auth/jwt/login" if _read_role(token) else LOGIN,
            "policies": _POLICIES,
            "renewable": token.is_renewable,
            "type": "service",
        }
    )


async def renew(select: Select, call: VaultRequest) -> Envelope:
    """Renews a token for `increment`, or for its TTL; warns if it gets less."""
    named = select(call)
    increment = fields.duration(call.body, "increment")
    target = Target(named.secret, named.accessor, increment)
    try:
        token = await call.call(call.api.logins.renew, target)
    except QkmsError as error:
        raise _translate(error, target, InvalidField("token", "not found")) from None
    ttl = timedelta(milliseconds=token.ttl_ms)
    if token.expire_ms == token.max_expire_ms:
        call.warnings.append("the TTL is capped at the token's maximum lifetime; get a new token before it ends")
    elif token.parent and _seconds_left(token) < min(increment or ttl, ttl).total_seconds() - 5:
        call.warnings.append("the TTL is capped at that of the token's parent; renew the parent first")
    elif increment and increment > ttl:
        call.warnings.append(f"the TTL is capped at {token.ttl_ms // 1000}s, which the token was issued with")
    return Envelope(auth=encode_auth(token, _find_secret(call, target)))


async def revoke(select: Select, call: VaultRequest) -> Envelope:
    """Ends a token and its descendants. As in Vault, a token that has ended already is no error."""
    target = select(call)
    try:
        await call.call(call.api.logins.revoke, target)
    except QkmsError as error:
        if error.code != "TOKEN_NOT_FOUND":
            raise
        return Envelope(warnings=["No token found with this accessor"] if target.accessor else None)
    return Envelope()


async def list_accessors(call: VaultRequest) -> Envelope:
    """Lists the accessors of all tokens."""
    accessors = await call.call(call.api.logins.list_accessors, None)
    if len(accessors) > MAX_ACCESSORS:
        raise InvalidField("list", f"would have more than {MAX_ACCESSORS} accessors; use `qkms token list`")
    return Envelope({"keys": accessors})


def _own(_: VaultRequest) -> Target:
    return Target()


def _named_or_own(call: VaultRequest) -> Target:
    return Target(secret=fields.text(call.body, "token"))


def _named(call: VaultRequest) -> Target:
    if not (secret := fields.text(call.body, "token")):
        raise InvalidField("token", "is missing")
    return Target(secret=secret)


def _by_accessor(call: VaultRequest) -> Target:
    if not (accessor := fields.text(call.body, "accessor")):
        raise InvalidField("accessor", "is missing")
    # Anything else may be a secret, and must not reach the audit log.
    return Target(accessor=accessor if _ACCESSOR.fullmatch(accessor) else "unknown")


_CREATION = {
    "honoured": "ttl lease period explicit_max_ttl renewable display_name meta policies type no_parent",
    "refused": {
        "id": "is not supported: tokens are always random",
        "num_uses": "is not supported: limit the token with ttl, and revoke it after use",
        "no_default_policy": "is not supported: a token has all permissions of its principal",
        "entity_alias": "is not supported: a token stands for the principal that creates it",
    },
    "notes": {
        "ttl": "one hour by default, 30 days at most; never beyond the parent or the certificate",
        "period": "the same as ttl, since every renewal grants the TTL again",
        "display_name": f"up to {MAX_DISPLAY_NAME} characters",
        "meta": f"up to {MAX_METADATA_PAIRS} pairs and {MAX_METADATA_BYTES} bytes; `principal` is always added",
        "policies": "only default",
        "type": "only service",
        "no_parent": "only for a caller with a certificate and no token",
    },
}
_UNUSED = {"token": "has no effect, as in Vault"}

ROUTES = (
    Route(WRITE, LOGIN, log_in, "name", notes={"name": "has no effect: the certificate names the principal"}),
    Route(WRITE, "auth/token/create", create, **_CREATION),  # type: ignore[arg-type]
    Route(WRITE, "auth/token/create-orphan", partial(create, orphan=True), **_CREATION),  # type: ignore[arg-type]
    Route((*READ, *WRITE), "auth/token/lookup-self", partial(look_up, _own), "token", notes=_UNUSED),
    Route((*WRITE, *READ), "auth/token/lookup", partial(look_up, _named_or_own), "token"),
    Route(WRITE, "auth/token/lookup-accessor", partial(look_up, _by_accessor), "accessor"),
    Route(WRITE, "auth/token/renew-self", partial(renew, _own), "increment token", notes=_UNUSED),
    Route(WRITE, "auth/token/renew", partial(renew, _named), "increment token"),
    Route(WRITE, "auth/token/renew-accessor", partial(renew, _by_accessor), "increment accessor"),
    Route(WRITE, "auth/token/revoke-self", partial(revoke, _own)),
    Route(WRITE, "auth/token/revoke", partial(revoke, _named), "token"),
    Route(WRITE, "auth/token/revoke-accessor", partial(revoke, _by_accessor), "accessor"),
    Route(LIST, "auth/token/accessors", list_accessors),
)


def _translate(error: QkmsError, target: Target, bad_secret: QkmsError) -> QkmsError:
    """Replaces TOKEN_NOT_FOUND with the error that Vault would send.

    Vault has no 404 for tokens, and its clients would take one for an empty response.
    """
    if error.code != "TOKEN_NOT_FOUND":
        return error
    if target.accessor:
        return InvalidField("accessor", "is an invalid accessor: its token has expired or was revoked")
    return bad_secret if target.secret else QkmsError("PERMISSION_DENIED", f"invalid token: {error.message}")


def _read_name(body: fields.Body) -> str:
    name = fields.text(body, "display_name")
    if len(name) > MAX_DISPLAY_NAME:
        raise InvalidField("display_name", f"has {len(name)} characters, the limit is {MAX_DISPLAY_NAME}")
    return re.sub("[^A-Za-z0-9-]", "-", f"token-{name}").removesuffix("-")


def _read_metadata(body: fields.Body) -> dict[str, str]:
    given = body.get("meta") or {}
    if not isinstance(given, dict) or not all(isinstance(value, str | int | float) for value in given.values()):
        raise InvalidField("meta", "must map names to texts")
    pairs = {name: fields.text(given, name) for name in sorted(given)}
    if len(pairs) > MAX_METADATA_PAIRS or len("".join((*pairs, *pairs.values())).encode()) > MAX_METADATA_BYTES:
        raise InvalidField("meta", f"may have {MAX_METADATA_PAIRS} pairs, and {MAX_METADATA_BYTES} bytes in all")
    if "principal" in pairs:
        raise InvalidField("meta", "has the name principal, which the cluster sets; choose another")
    return pairs


def _find_secret(call: VaultRequest, target: Target) -> str:
    return "" if target.accessor else target.secret or read_token(call.http)


def encode_auth(token: TokenRecord, secret: str) -> dict[str, Any]:
    """The `auth` of a response."""
    return {
        "client_token": secret,
        "accessor": token.token_id,
        "policies": _POLICIES,
        "token_policies": _POLICIES,
        "metadata": _encode_metadata(token),
        "lease_duration": _seconds_left(token),
        "renewable": token.is_renewable,
        "entity_id": "",
        "token_type": "service",
        "orphan": not token.parent,
        "mfa_requirement": None,
        "num_uses": 0,
    }


def _encode_metadata(token: TokenRecord) -> dict[str, str]:
    own = token.options.metadata if token.options else {"role": role} if (role := _read_role(token)) else {}
    return own | {"principal": token.principal}


def _read_role(token: TokenRecord) -> str:
    """The id of the issuer that the token's login came from; empty if there is none."""
    collection, _, name = token.platform.partition("/")
    return name if collection == "issuers" else ""


def _encode_time(time_ms: int) -> str:
    return datetime.fromtimestamp(time_ms / 1000, UTC).isoformat()


def _seconds_left(token: TokenRecord) -> int:
    return max(1, round(token.expire_ms / 1000 - time.time()))
