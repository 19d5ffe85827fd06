"""UpdateIssuer, which warns if it lets more tokens log in."""

import logging
from contextlib import suppress

from qkms.required_claims import list_widenings
from qkms.v1 import policy_pb2 as pb
from qkms_client.errors import IssuerNotFound, PermissionDenied, RateLimited
from qkms_client.flows.policy import ISSUERS, change, get
from qkms_client.transport.calls.call import Rules
from qkms_client.transport.flow import Flow, Pause
from qkms_client.types.issuers import Issuer

log = logging.getLogger(__name__)


def update_issuer(
    rules: Rules, request: pb.UpdateIssuerRequest, timeout: float | None, *, warn: bool
) -> Flow[Issuer]:
    """With `warn`, reads the issuer first, and logs what the update has dropped from its claims.

    The request does not depend on that read, so a repeated call is a replay.
    """
    start = (yield Pause(0)).time
    budget = rules.timeout if timeout is None else timeout
    old = None
    if warn:
        with suppress(IssuerNotFound, PermissionDenied, RateLimited):
            read = pb.GetIssuerRequest(name=request.name)
            old = yield from get(rules, ISSUERS, read, pb.GetIssuerResponse, None, budget)
        budget -= (yield Pause(0)).time - start
    new = yield from change(rules, ISSUERS, request, pb.UpdateIssuerResponse, budget)
    if warn and not new.replayed:
        if old is None:
            log.warning("all claims of %s were replaced; reading the earlier ones needs issuers.get", new.name)
        elif widenings := "; ".join(list_widenings(old.claims, new.claims)):
            log.warning("%s now %s; add_claims and remove_claims keep the other claims", new.name, widenings)
    return new
