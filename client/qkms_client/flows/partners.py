"""Staging a version that is shared with a partner, which only the node with that partner's link can do."""

from qkms.v1 import key_pb2 as pb
from qkms_client.codec import decode
from qkms_client.errors import InvalidField, LinkNotFound, QkmsError
from qkms_client.flows.cluster import list_nodes
from qkms_client.transport.call import Rules, call
from qkms_client.transport.flow import Flow
from qkms_client.transport.status import NotSent
from qkms_client.transport.upgrades import MethodMissing
from qkms_client.types import PartnerStaging


def stage_partner_version(
    rules: Rules, name: str, partner: str, ticket: str | None, request_id: str, timeout: float | None
) -> Flow[PartnerStaging]:
    """Asks the nodes in turn. Retries stay at the node that has the link, because it may hold the QKD key."""
    if ticket is not None and not ticket.strip():
        raise InvalidField("ticket: is empty; give the partner's ticket, or leave it out to draw a key")
    request = pb.StagePartnerVersionRequest(request_id=request_id, name=name, partner_id=partner, ticket=ticket)
    nodes = yield from list_nodes(rules, timeout, witnesses=False)
    unasked: QkmsError | None = None
    for node in nodes:
        try:
            response = yield from call(
                rules, request, pb.StagePartnerVersionResponse, timeout=timeout, only=node, hurried=True
            )
        except LinkNotFound:
            continue
        except (NotSent, MethodMissing) as error:
            unasked = error
            continue
        version = decode.version(response.version, decode.header(response.header), response.replayed)
        return PartnerStaging(version, response.version.partner.ticket, response.already_staged)
    if unasked is not None:
        unasked.advice = f"no other node has the partner {partner}; start or upgrade {unasked.endpoint}, and retry"
        raise unasked
    missing = LinkNotFound(f"the partner {partner} is in the configuration of none of {', '.join(nodes)}")
    missing.advice = "see the partners in qkms links, or add [[partners]] to one node and restart it"
    raise missing
