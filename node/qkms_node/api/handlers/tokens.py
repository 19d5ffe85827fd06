"""The methods of PolicyService for access tokens."""

from msgspec import UNSET

from qkms.v1 import policy_pb2 as pb
from qkms_node.api.caller import Caller
from qkms_node.api.convert import access_fields as own
from qkms_node.api.convert import access_messages as messages
from qkms_node.api.convert import fields
from qkms_node.api.convert.header import Headers, mutation_request
from qkms_node.api.operations import Handlers, read, write
from qkms_node.ledger import commands as c
from qkms_node.service.access.tokens import Tokens, token_id
from qkms_node.service.ledger.freshness import LINEARIZABLE

MIN_TTL_MS = 1_000
MAX_TTL_MS = 30 * 24 * 3600 * 1000
MAX_LIFETIME_MS = 3650 * 24 * 3600 * 1000


class TokenHandlers(Handlers):
    """Creates, renews, revokes and lists tokens."""

    SERVICE = "PolicyService"
    ADMINISTERS = True

    def __init__(self, tokens: Tokens, headers: Headers) -> None:
        self._tokens = tokens
        self._headers = headers

    @write("auth.login", "tokens.create")
    async def CreateToken(self, caller: Caller, request: pb.CreateTokenRequest) -> pb.CreateTokenResponse:
        is_limited = request.HasField("max_ttl")
        command = c.CreateToken(
            mutation_request(caller.principal, request),
            token_id(fields.sized("token_hash", request.token_hash, 32)),
            own.principal("principal", request.principal, caller.principal),
            fields.milliseconds("ttl", request.ttl, MIN_TTL_MS, MAX_TTL_MS),
            fields.milliseconds("max_ttl", request.max_ttl, MIN_TTL_MS, MAX_LIFETIME_MS) if is_limited else UNSET,
        )
        outcome = await self._tokens.create(
            command, caller.credential, caller.expires_s, caller.issuer, caller.certificate_id
        )
        assert outcome.token is not None
        return pb.CreateTokenResponse(
            header=self._headers.make(), token=messages.token(outcome.token), replayed=outcome.replayed
        )

    @write("auth.renew", "tokens.create")
    async def RenewToken(self, caller: Caller, request: pb.RenewTokenRequest) -> pb.RenewTokenResponse:
        ttl_ms = fields.milliseconds("ttl", request.ttl, MIN_TTL_MS, MAX_TTL_MS) if request.HasField("ttl") else 0
        identity = mutation_request(caller.principal, request)
        outcome = await self._tokens.renew(c.RenewToken(identity, own.token_name("name", request.name), ttl_ms))
        assert outcome.token is not None
        return pb.RenewTokenResponse(
            header=self._headers.make(), token=messages.token(outcome.token), replayed=outcome.replayed
        )

    @write("tokens.revoke", urgent=True)
    async def RevokeToken(self, caller: Caller, request: pb.RevokeTokenRequest) -> pb.RevokeTokenResponse:
        identity = mutation_request(caller.principal, request)
        outcome = await self._tokens.revoke(c.RevokeToken(identity, own.token_name("name", request.name)))
        return pb.RevokeTokenResponse(header=self._headers.make(), replayed=outcome.replayed)

    @read("tokens.list", cost=fields.estimate_page)
    async def ListTokens(self, caller: Caller, request: pb.ListTokensRequest) -> pb.ListTokensResponse:
        wanted = fields.parse_consistency(request.consistency, request.HasField("consistency")) or LINEARIZABLE
        size = fields.page_size(request.page_size)
        after = own.token_name("page_token", request.page_token) if request.page_token else ""
        records = await self._tokens.page(caller.principal, after, size, wanted)
        return pb.ListTokensResponse(
            header=self._headers.make(wanted),
            tokens=[messages.token(record) for record in records],
            next_page_token=records[-1].token_id if len(records) == size else "",
        )
