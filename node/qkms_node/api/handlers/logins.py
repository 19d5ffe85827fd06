"""Authentication by token, and the forms of the token methods in which callers act on their own token."""

from dataclasses import replace
from datetime import timedelta

from qkms.v1 import policy_pb2 as pb
from qkms_node.api.call import new_id
from qkms_node.api.caller import Caller
from qkms_node.api.convert import access_messages as messages
from qkms_node.api.handlers.tokens import MIN_TTL_MS
from qkms_node.api.operations import Handlers, read, write
from qkms_node.audit.trail import trail
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.ledger import commands as c
from qkms_node.service.access.tokens import Tokens, generate_token, hash_token, token_id
from qkms_node.service.restore.gate import RestoreGate

LOGIN_TTL_MS = 3_600_000


class LoginHandlers(Handlers):
    """Serves protocols whose requests carry a token, and no request id."""

    ADMINISTERS = True

    def __init__(self, tokens: Tokens, restore: RestoreGate) -> None:
        self._tokens = tokens
        self._restore = restore

    async def authenticate(self, peer: Caller, secret: str) -> Caller | None:
        """The caller that a token stands for on the connection of `peer`; None if the token is not valid.

        Raises QkmsError TOO_STALE; ROOT_NOT_READY while the token may still be restored.
        """
        self._restore.require_open()
        token = self._tokens.find_valid(secret) or await self._tokens.find_recent(secret)
        if token is None:
            return None
        name = f"tokens/{token.token_id}"
        return replace(
            peer,
            principal=token.principal,
            problem="",
            credential=name,
            expires_s=token.expire_ms / 1000,
            issuer="",
        )

    @write("auth.login", name="PolicyService/CreateToken")
    async def log_in(self, caller: Caller, _: None) -> tuple[pb.AccessToken, str]:
        """Returns a new token for the caller, and its secret."""
        secret = generate_token()
        command = c.CreateToken(_new_request(caller), token_id(hash_token(secret)), caller.principal, LOGIN_TTL_MS)
        outcome = await self._tokens.create(
            command, caller.credential, caller.expires_s, caller.issuer, caller.certificate_id
        )
        return messages.token(outcome.token), secret

    @read(name="PolicyService/LookUpToken")
    def look_up(self, caller: Caller, _: None) -> pb.AccessToken:
        """Returns the caller's token."""
        return messages.token(self._tokens.get(_own_token_id(caller)))

    @write("auth.renew", name="PolicyService/RenewToken")
    async def renew(self, caller: Caller, increment: timedelta | None) -> pb.AccessToken:
        """Renews the caller's token, by default for its TTL."""
        own, ttl_ms = _own_token_id(caller), increment // timedelta(milliseconds=1) if increment else 0
        if increment and ttl_ms < MIN_TTL_MS:
            raise InvalidField("increment", "must be at least a second")
        outcome = await self._tokens.renew(c.RenewToken(_new_request(caller), own, ttl_ms))
        return messages.token(outcome.token)

    @write("tokens.revoke", name="PolicyService/RevokeToken", urgent=True)
    async def revoke(self, caller: Caller, _: None) -> None:
        """Revokes the caller's token."""
        await self._tokens.revoke(c.RevokeToken(_new_request(caller), _own_token_id(caller)))


def _own_token_id(caller: Caller) -> str:
    if not caller.credential.startswith("tokens/"):
        raise QkmsError("PERMISSION_DENIED", "this request has no valid token")
    if (call := trail.get()) is not None:
        call.resource = caller.credential
    return caller.credential.removeprefix("tokens/")


def _new_request(caller: Caller) -> c.Request:
    """A request that nobody can retry. Its id links the audit records of the call and of the mutation."""
    request = c.Request(new_id(), bytes(32), caller.principal, forget=True)
    if (call := trail.get()) is not None:
        call.request_id = request.request_id
    return request
