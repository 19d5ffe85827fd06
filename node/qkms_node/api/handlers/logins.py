"""Authentication by token, and the forms of the token methods that Vault's API has."""

from dataclasses import dataclass, replace
from datetime import timedelta
from functools import partial
from math import inf
from weakref import WeakKeyDictionary

from msgspec import UNSET, UnsetType, structs

from qkms.key_ids import is_basic
from qkms_node.access.jwts import MAX_BYTES as MAX_JWT_BYTES
from qkms_node.api.call import new_id
from qkms_node.api.caller import Caller
from qkms_node.api.handlers.tokens import MAX_LIFETIME_MS, MAX_TTL_MS, MIN_TTL_MS
from qkms_node.api.operations import Handlers, read, write
from qkms_node.audit.trail import trail
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.ledger import commands as c
from qkms_node.ledger.access.records import TokenOptions, TokenRecord
from qkms_node.service.access.policies import Access
from qkms_node.service.access.tokens import Tokens, generate_token, hash_token, token_id
from qkms_node.service.ledger.freshness import LINEARIZABLE
from qkms_node.service.logins.verification import Logins
from qkms_node.service.restore.gate import RestoreGate

__all__ = [
    "MAX_ACCESSORS",
    "MAX_JWT_BYTES",
    "JwtLogin",
    "LoginHandlers",
    "NewToken",
    "Target",
    "TokenOptions",
    "TokenRecord",
]

LOGIN_TTL_MS = 3_600_000
MAX_ACCESSORS = 10_000

_MS = timedelta(milliseconds=1)


@dataclass(frozen=True)
class NewToken:
    """A token for the caller. Unless it is an `orphan`, it is a child of the token that the caller has shown."""

    options: TokenOptions
    ttl: timedelta | None = None
    max_ttl: timedelta | None = None
    orphan: bool = False


@dataclass(frozen=True, repr=False)
class JwtLogin:
    """A login with a JSON Web Token. `role` is the id of its issuer, if the caller has named one.

    The field is not called `issuer_id`, because a field of that name would be copied to the audit record
    unchecked.
    """

    jwt: str
    role: str


@dataclass(frozen=True, repr=False)
class Target:
    """Names a token by its secret or its id. If both are empty, it is the token that the caller has presented."""

    secret: str = ""
    accessor: str = ""
    increment: timedelta | None = None
    """For a renewal; None: the token's TTL."""


class LoginHandlers(Handlers):
    """Serves protocols whose requests carry a token, and no request id."""

    ADMINISTERS = True

    def __init__(self, tokens: Tokens, logins: Logins, access: Access, restore: RestoreGate) -> None:
        self._logins = logins
        self._access = access
        self._tokens = tokens
        self._restore = restore
        self._callers: WeakKeyDictionary[Caller, tuple[TokenRecord, Caller]] = WeakKeyDictionary()
        """The last token and caller of each connection. Building a caller takes longer than checking a token."""

    @read(name="PolicyService/CheckOwnAccess")
    def check_access(self, caller: Caller, wanted: list[tuple[str, str]]) -> set[tuple[str, str]]:
        """For Vault's API: returns those pairs of action and key_id that the caller is allowed."""
        return self._access.select_allowed(caller.principal, wanted)

    async def authenticate(self, peer: Caller, secret: str) -> Caller | None:
        """The caller that a token stands for on the connection of `peer`; None if the token is not valid.

        Raises QkmsError TOO_STALE; ROOT_NOT_READY while the token may still be restored.
        """
        self._restore.require_open()
        token = self._tokens.find_valid(secret) or await self._tokens.find_recent(secret)
        if token is None:
            return None
        if (known := self._callers.get(peer)) is not None and known[0] is token:
            return known[1]
        caller = replace(
            peer,
            principal=token.principal,
            problem="",
            credential=f"tokens/{token.token_id}",
            expires_s=token.expire_ms / 1000,
            issuer="",
            platform=token.platform,
            require_token=partial(self._tokens.require_valid, token),
        )
        self._callers[peer] = token, caller
        return caller

    def name_refused_token(self, peer: Caller, secret: str) -> Caller:
        """Returns the caller with the id and the former principal of an invalid token, for the audit record.

        The id is a hash of the secret, so nobody can present that of another token.
        """
        name, principal = self._tokens.identify_ended(secret)
        return replace(peer, credential=f"tokens/{name}", former_principal=principal) if name else peer

    @write("auth.login", name="PolicyService/CreateToken")
    async def log_in(self, caller: Caller, wanted: NewToken | None) -> tuple[TokenRecord, str]:
        """Returns a new token for the caller, and its secret."""
        secret = generate_token()
        command = c.CreateToken(
            _new_request(caller.principal), token_id(hash_token(secret)), caller.principal, LOGIN_TTL_MS
        )
        if wanted is not None:
            command = structs.replace(
                command,
                ttl_ms=_limit(wanted.ttl, MAX_TTL_MS) or LOGIN_TTL_MS,
                max_ttl_ms=_limit(wanted.max_ttl, MAX_LIFETIME_MS),
                options=structs.replace(wanted.options, parent="" if wanted.orphan else _shown(caller)),
            )
        outcome = await self._tokens.create(
            command, caller.credential, caller.expires_s, caller.issuer, caller.certificate_id
        )
        assert outcome.token is not None
        return outcome.token, secret

    @write("auth.login", name="PolicyService/CreateToken")
    async def log_in_with_jwt(self, _: Caller, wanted: JwtLogin) -> tuple[TokenRecord, str]:
        """Returns a token of a platform identity, and its secret. No renewal takes it beyond the issuer's TTL."""
        if wanted.role and not is_basic(wanted.role):
            raise InvalidField("role", "is not the id of an issuer; see `qkms issuer list`")
        with self._logins.admit():
            login = await self._logins.verify(wanted.jwt, wanted.role)
            secret = generate_token()
            principal = login.principal
            ttl_ms = login.issuer.settings.ttl_ms
            command = c.CreateToken(
                _new_request(principal), token_id(hash_token(secret)), principal, ttl_ms, max_ttl_ms=ttl_ms
            )
            if (call := trail.get()) is not None:  # its resource becomes the token
                call.metadata = {**(call.metadata or {}), "issuer": login.issuer.issuer_id}
            outcome = await self._tokens.create(command, "", inf, "", login.identity)
        assert outcome.token is not None
        return outcome.token, secret

    @read(name="PolicyService/LookUpToken")
    async def look_up(self, caller: Caller, target: Target) -> TokenRecord:
        """Returns a token."""
        return self._tokens.describe(caller.principal, *await self._resolve(caller, target))

    @write("auth.renew", "tokens.create", name="PolicyService/RenewToken")
    async def renew(self, caller: Caller, target: Target) -> TokenRecord:
        """Renews a token."""
        ttl_ms = target.increment // _MS if target.increment else 0
        if target.increment and ttl_ms < MIN_TTL_MS:
            raise InvalidField("increment", "must be at least a second")
        name, holder = await self._resolve(caller, target)
        outcome = await self._tokens.renew(c.RenewToken(_new_request(caller.principal), name, ttl_ms), holder)
        assert outcome.token is not None
        return outcome.token

    @write("tokens.revoke", name="PolicyService/RevokeToken", urgent=True)
    async def revoke(self, caller: Caller, target: Target) -> None:
        """Revokes a token and its descendants."""
        name, holder = await self._resolve(caller, target)
        await self._tokens.revoke(c.RevokeToken(_new_request(caller.principal), name), holder)

    @read("tokens.list", name="PolicyService/ListTokens")
    async def list_accessors(self, caller: Caller, _: None) -> list[str]:
        """Returns the ids of up to MAX_ACCESSORS + 1 tokens."""
        tokens = await self._tokens.page(caller.principal, "", MAX_ACCESSORS + 1, LINEARIZABLE)
        return [token.token_id for token in tokens]

    async def _resolve(self, caller: Caller, target: Target) -> tuple[str, str]:
        """Returns the id of the target token, and the id of the token whose secret the caller has presented."""
        name = token_id(hash_token(target.secret)) if target.secret else target.accessor or _shown(caller)
        if not name:
            raise QkmsError("PERMISSION_DENIED", "this request has no valid token")
        if (call := trail.get()) is not None:
            call.resource = f"tokens/{name}"
        if name != _shown(caller):
            await self._tokens.require_live(name)
        return name, name if target.secret else _shown(caller)


def _shown(caller: Caller) -> str:
    """The id of the token that the caller has authenticated with; empty for a certificate."""
    return caller.credential.removeprefix("tokens/") if caller.credential.startswith("tokens/") else ""


def _limit(duration: timedelta | None, maximum_ms: int) -> int | UnsetType:
    return max(MIN_TTL_MS, min(duration // _MS, maximum_ms)) if duration else UNSET


def _new_request(principal: str) -> c.Request:
    """A request that nobody can retry. Its id links the audit records of the call and of the mutation."""
    request = c.Request(new_id(), bytes(32), principal, forget=True)
    if (call := trail.get()) is not None:
        call.request_id = request.request_id
    return request
