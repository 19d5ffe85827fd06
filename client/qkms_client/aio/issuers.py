"""PolicyService: issuers."""

from collections.abc import AsyncIterator
from datetime import timedelta
from uuid import UUID

from qkms.v1 import policy_pb2 as pb
from qkms_client.aio.runner import AsyncRunner
from qkms_client.codec.issuers import Claims, RemovedClaims, encode_edits, encode_settings, list_edits
from qkms_client.consistency import Consistency
from qkms_client.flows import policy as flows
from qkms_client.flows.issuers import update_issuer
from qkms_client.transport.client_state import new_request_id
from qkms_client.types.issuers import Issuer


class AsyncIssuerCalls(AsyncRunner):
    """Issuers of the tokens with which services log in. Names, `etag`, `request_id` and `timeout` work as for
    policies.
    """

    _warns_of_claims = True

    async def create_issuer(
        self,
        issuer_id: str,
        *,
        url: str,
        audience: str,
        claims: Claims,
        principal: str,
        ttl: timedelta | None = None,
        jwks: str | None = None,
        jwks_url: str | None = None,
        ca: str | None = None,
        description: str = "",
        request_id: str | UUID | None = None,
        timeout: float | None = None,
    ) -> Issuer:
        """Accepts the tokens whose `iss` is `url`, whose `aud` has `audience`, and whose claims match `claims`.

        `claims`: for each claim one or more patterns; a nested one is named like `/kubernetes.io/namespace`.
        `principal`: a template, such as `spiffe://qkms.dev/service/ci/{repository}`. `ttl`: how long a login
        lasts; default: an hour. The public keys are `jwks`, as a JWK Set or in PEM; or else at `jwks_url`;
        or else found by OpenID Connect Discovery. `ca`: in PEM, for those requests. Raises IssuerExists.
        """
        keys = {"jwks": jwks, "jwks_url": jwks_url, "ca": ca}
        settings = encode_settings(
            claims, url=url, audience=audience, principal=principal, ttl=ttl, description=description, **keys
        )
        request = pb.CreateIssuerRequest(
            request_id=new_request_id(request_id), issuer_id=flows.ISSUERS.id_of(issuer_id), settings=settings
        )
        return await self._run(flows.change(self._rules, flows.ISSUERS, request, pb.CreateIssuerResponse, timeout))

    async def update_issuer(
        self,
        issuer: str | Issuer,
        *,
        url: str | None = None,
        audience: str | None = None,
        claims: Claims | None = None,
        add_claims: Claims | None = None,
        remove_claims: RemovedClaims | None = None,
        principal: str | None = None,
        ttl: timedelta | None = None,
        jwks: str | None = None,
        jwks_url: str | None = None,
        ca: str | None = None,
        description: str | None = None,
        revoke_logins: bool = False,
        etag: str | None = None,
        request_id: str | UUID | None = None,
        timeout: float | None = None,
    ) -> Issuer:
        """Replaces the given settings. `jwks` and `jwks_url` replace each other; both empty select discovery.

        `claims` replaces all required claims, and logs a warning if more tokens can then log in. `add_claims` and
        `remove_claims` keep the others, also those of a concurrent update, and need nodes of 0.3.0. A new claim
        narrows access; another pattern for a required claim widens it. `remove_claims` comes first, and has the
        patterns to remove, or None for the whole claim: `{"ref": None}`.

        Existing logins stay valid, unless `revoke_logins` ends them. Raises IssuerNotFound, EtagMismatch.
        """
        keys = {"jwks": jwks, "jwks_url": jwks_url, "ca": ca}
        settings = encode_settings(
            claims, url=url, audience=audience, principal=principal, ttl=ttl, description=description, **keys
        )
        encode_edits(settings, list_edits(add_claims, remove_claims))
        request = pb.UpdateIssuerRequest(
            request_id=new_request_id(request_id),
            name=flows.ISSUERS.named(issuer),
            etag=etag or "",
            settings=settings,
            revoke_logins=revoke_logins,
        )
        warn = claims is not None and self._warns_of_claims
        return await self._run(update_issuer(self._rules, request, timeout, warn=warn))

    async def delete_issuer(
        self,
        issuer: str | Issuer,
        *,
        etag: str | None = None,
        request_id: str | UUID | None = None,
        timeout: float | None = None,
    ) -> bool:
        """Deletes an issuer and ends its logins. Returns True if the request had already taken effect. Raises
        IssuerNotFound.
        """
        name = flows.ISSUERS.named(issuer)
        request = pb.DeleteIssuerRequest(request_id=new_request_id(request_id), name=name, etag=etag or "")
        return await self._run(flows.delete(self._rules, request, pb.DeleteIssuerResponse, timeout))

    async def get_issuer(
        self, issuer: str | Issuer, *, consistency: Consistency | None = None, timeout: float | None = None
    ) -> Issuer:
        """Returns an issuer. Raises IssuerNotFound."""
        request = pb.GetIssuerRequest(name=flows.ISSUERS.named(issuer))
        return await self._run(
            flows.get(self._rules, flows.ISSUERS, request, pb.GetIssuerResponse, consistency, timeout)
        )

    async def list_issuers(
        self, *, consistency: Consistency | None = None, timeout: float | None = None
    ) -> AsyncIterator[Issuer]:
        """Returns all issuers in order of name, fetched page by page."""
        request = pb.ListIssuersRequest()
        while True:
            page = flows.page(self._rules, flows.ISSUERS, request, pb.ListIssuersResponse, consistency, timeout)
            found, request.page_token = await self._run(page)
            for each in found:
                yield each
            if not request.page_token:
                return
