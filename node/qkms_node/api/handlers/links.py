"""Implements QkdService."""

from qkms.access_patterns import PARTNERS
from qkms.v1 import qkd_pb2
from qkms_node.api.caller import Caller
from qkms_node.api.convert import fields, link_messages
from qkms_node.api.convert.header import Headers
from qkms_node.api.operations import Handlers, read, write
from qkms_node.service.ledger.freshness import STALE_OK
from qkms_node.service.qkd.status import LinkReporter


def _read_peer(value: str) -> str:
    fields.node_id("peer_node_id", value.removeprefix(PARTNERS))
    return value


class LinkHandlers(Handlers):
    """Reports this node's QKD links, and resets their baselines."""

    SERVICE = "QkdService"
    ADMINISTERS = True
    AT_WITNESS = True

    def __init__(self, links: LinkReporter, headers: Headers) -> None:
        self._links = links
        self._headers = headers

    @read("links.list")
    async def ListLinks(self, caller: Caller, request: qkd_pb2.ListLinksRequest) -> qkd_pb2.ListLinksResponse:
        found = self._links.list_statuses(caller.principal)
        saes = self._links.get_sae_ids()
        raised = self._links.list_alarms(caller.principal, history=False)
        links = [
            link_messages.link(
                peer,
                *saes[peer],
                seen,
                self._links.describe_problem(peer),
                self._links.get_view(peer),
                [alarm for alarm in raised if alarm.peer == peer],
            )
            for peer, seen in found.items()
        ]
        return qkd_pb2.ListLinksResponse(header=self._headers.make(STALE_OK), links=links)

    @read("links.list")
    async def ListLinkAlarms(
        self, caller: Caller, request: qkd_pb2.ListLinkAlarmsRequest
    ) -> qkd_pb2.ListLinkAlarmsResponse:
        found = self._links.list_alarms(caller.principal, history=request.history)
        return qkd_pb2.ListLinkAlarmsResponse(
            header=self._headers.make(STALE_OK), alarms=[link_messages.alarm(alarm) for alarm in found]
        )

    @read("links.list")
    async def ListLinkSamples(
        self, caller: Caller, request: qkd_pb2.ListLinkSamplesRequest
    ) -> qkd_pb2.ListLinkSamplesResponse:
        peer = _read_peer(request.peer_node_id)
        found = self._links.list_samples(caller.principal, peer)
        return qkd_pb2.ListLinkSamplesResponse(
            header=self._headers.make(STALE_OK), samples=[link_messages.sample(each) for each in found]
        )

    @write("sites.set")
    async def ResetLinkBaseline(
        self, caller: Caller, request: qkd_pb2.ResetLinkBaselineRequest
    ) -> qkd_pb2.ResetLinkBaselineResponse:
        peer = _read_peer(request.peer_node_id)
        previous = self._links.reset_baseline(caller.principal, peer, request.kme_id)
        return qkd_pb2.ResetLinkBaselineResponse(
            header=self._headers.make(STALE_OK), previous_qber_baseline=previous
        )
