"""UpdateIssuer, which refuses claims that would let more tokens log in."""

from qkms.required_claims import list_widenings
from qkms.v1 import policy_pb2 as pb
from qkms_client.errors import InvalidField, IssuerNotFound, PermissionDenied
from qkms_client.flows.access.policy import ISSUERS, change, get
from qkms_client.transport.calls.call import SharedState
from qkms_client.transport.flow import Flow, Pause
from qkms_client.types.issuers import Issuer

_ADVICE = "add_claims and remove_claims keep the other claims, and may_widen=True accepts the change"


def update_issuer(
    shared: SharedState, request: pb.UpdateIssuerRequest, timeout: float | None, *, is_checked: bool
) -> Flow[Issuer]:
    """Updates an issuer. If it `is_checked`, raises InvalidField if the new claims would drop a restriction.

    The request does not depend on the claims that are read for that, so a repeated call is a replay.
    """
    start = (yield Pause(0)).time
    budget = shared.timeout if timeout is None else timeout
    if is_checked:
        claims = {each.name: tuple(each.patterns) for each in request.settings.claims}
        try:
            read = pb.GetIssuerRequest(name=request.name)
            old = yield from get(shared, ISSUERS, read, pb.GetIssuerResponse, None, budget)
            problem = "; ".join(list_widenings(old.claims, claims))
        except IssuerNotFound:
            problem = ""  # the update reports that, unless it is a replay
        except PermissionDenied:
            problem = "may lose restrictions, which cannot be read without issuers.get"
        if problem:
            raise InvalidField(f"nothing was sent: with these claims, {request.name} {problem}; {_ADVICE}")
        budget -= (yield Pause(0)).time - start
    return (yield from change(shared, ISSUERS, request, pb.UpdateIssuerResponse, budget))
