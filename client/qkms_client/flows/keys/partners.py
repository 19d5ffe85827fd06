"""Staging and validating a version that is shared with a partner."""

from qkms.v1 import key_pb2 as pb
from qkms_client.codec import decode
from qkms_client.errors import InvalidField, LinkNotFound, QkmsError, TicketRejected, VersionNotFound
from qkms_client.flows.cluster.status import list_nodes
from qkms_client.flows.keys.lifecycle import change_version, list_versions
from qkms_client.transport.calls.call import SharedState, call
from qkms_client.transport.failures.status import NotSent
from qkms_client.transport.failures.upgrades import MethodMissing
from qkms_client.transport.flow import Flow, Pause
from qkms_client.types import KeyVersion, PartnerStaging


def stage_partner_version(
    shared: SharedState, name: str, partner: str, ticket: str | None, request_id: str, timeout: float | None
) -> Flow[PartnerStaging]:
    """Asks the nodes in turn. Retries stay at the node that has the link, because it may hold the QKD key."""
    if ticket is not None and not ticket.strip():
        raise InvalidField("ticket: is empty; give the partner's ticket, or leave it out to draw a key")
    request = pb.StagePartnerVersionRequest(request_id=request_id, name=name, partner_id=partner, ticket=ticket)
    nodes = yield from list_nodes(shared, timeout, witnesses=False)
    unasked: QkmsError | None = None
    for node in nodes:
        try:
            response = yield from call(
                shared, request, pb.StagePartnerVersionResponse, timeout=timeout, only=node, hurried=True
            )
        except LinkNotFound:
            continue
        except (NotSent, MethodMissing) as error:
            unasked = error
            continue
        version = decode.version(response.version, decode.header(response.header), response.replayed)
        return PartnerStaging(
            version, response.version.partner.ticket, response.already_staged, response.skipped_count
        )
    if unasked is not None:
        unasked.advice = f"no other node has the partner {partner}; start or upgrade {unasked.endpoint}, and retry"
        raise unasked
    missing = LinkNotFound(f"the partner {partner} is in the configuration of none of {', '.join(nodes)}")
    missing.advice = "see the partners in qkms links, or add [[partners]] to one node and restart it"
    raise missing


def validate_with_ticket(
    shared: SharedState, request: pb.ValidateVersionRequest, ticket: str, timeout: float | None
) -> Flow[KeyVersion]:
    """Compares the tickets here. A ticket never changes."""
    theirs = ticket.strip().lower()
    if not theirs.startswith("qkt1:"):
        raise InvalidField("ticket: is not a whole ticket; give the one that the partner shows for its version")
    start = (yield Pause(0)).time
    versions = yield from list_versions(shared, request.name.rpartition("/versions/")[0], None, timeout)
    version = next((each for each in versions if each.name == request.name), None)
    if version is None:
        raise VersionNotFound(f"{request.name} does not exist")
    if version.partner is None or version.partner.ticket.lower() != theirs:
        ours = f"has the ticket {version.partner.ticket}" if version.partner else "is shared with no partner"
        error = TicketRejected(
            f"nothing was validated: the partner has another version than {version.name}, which {ours}"
        )
        error.advice = "if both sides have drawn a key, each aborts its version, and then only one draws"
        raise error
    left = (shared.timeout if timeout is None else timeout) - ((yield Pause(0)).time - start)
    return (yield from change_version(shared, request, pb.ValidateVersionResponse, left))
