"""Cluster: status of nodes, QKD links, and the root."""

from collections.abc import Collection, Mapping
from contextlib import suppress

from qkms.oldest_release import describe_too_old, is_old_release
from qkms.v1 import cluster_pb2 as pb
from qkms.v1 import qkd_pb2
from qkms_client.codec import decode
from qkms_client.errors import OutcomeUnknown, PermissionDenied, QkmsError, UpgradeRequired
from qkms_client.flows.repeats import call_or_replay
from qkms_client.transport.calls.call import SharedState, call, ensure_login, learn_members, locate
from qkms_client.transport.failures.status import NotSent
from qkms_client.transport.flow import Flow, Pause
from qkms_client.types import Link, LinkAlarm, LinkSample, NodeStatus, RootRotation


def status(
    shared: SharedState, node: str | None, timeout: float | None, *, hurried: bool = False
) -> Flow[NodeStatus]:
    """GetStatus of one node, or of any healthy one. `hurried`: see `call`."""
    request = pb.GetStatusRequest()
    response = yield from call(shared, request, pb.GetStatusResponse, timeout=timeout, only=node, hurried=hurried)
    shared.record_status(response)
    return decode.node_status(response.status, decode.header(response.header))


def list_overdue(found: Mapping[str, NodeStatus | QkmsError], configured: Collection[str]) -> list[str]:
    """Returns the profile's nodes that accepted no connection, but may well be running.

    That is so if a peer is connected to them, or if no node at all has responded.
    """
    statuses = [each for each in found.values() if isinstance(each, NodeStatus)]
    running = {member.id for each in statuses for member in each.members if member.connected and not member.silent}
    return [
        node for node in configured if isinstance(found.get(node), NotSent) and (node in running or not statuses)
    ]


def list_nodes(shared: SharedState, timeout: float | None, *, witnesses: bool = True) -> Flow[list[str]]:
    """The profile's nodes and, unless it pins them, the other members as far as a node names them."""
    yield from ensure_login(shared, timeout)
    if shared.directory is not None:
        with suppress(QkmsError):
            yield from learn_members(shared, timeout)
    if shared.directory is None or not shared.directory.members:
        return list(shared.router.endpoints if witnesses else shared.router.list_candidates())
    return shared.directory.list_nodes(witnesses=witnesses)


def list_known_nodes(shared: SharedState) -> Flow[dict[str, bool]]:
    """The profile's nodes and the other known members, and whether each may be running."""
    yield Pause(0)
    yield from ensure_login(shared, None)
    directory = shared.directory
    if directory is None:
        return dict.fromkeys(shared.router.endpoints, True)
    return {
        name: name in directory.configured or directory.members[name].joined for name in directory.list_names()
    }


def list_links(shared: SharedState, node: str | None, timeout: float | None) -> Flow[list[Link]]:
    """ListLinks of one node, or of any healthy one."""
    response = yield from call(
        shared, qkd_pb2.ListLinksRequest(), qkd_pb2.ListLinksResponse, timeout=timeout, only=node
    )
    return [decode.link(link, response.header.node_id) for link in response.links]


def list_link_alarms(
    shared: SharedState, node: str | None, *, history: bool, timeout: float | None
) -> Flow[list[LinkAlarm]]:
    """ListLinkAlarms of one node, or of any healthy one."""
    request = qkd_pb2.ListLinkAlarmsRequest(history=history)
    response = yield from call(shared, request, qkd_pb2.ListLinkAlarmsResponse, timeout=timeout, only=node)
    return [decode.link_alarm(alarm, response.header.node_id) for alarm in response.alarms]


def list_link_samples(
    shared: SharedState, node: str | None, peer: str, timeout: float | None
) -> Flow[list[LinkSample]]:
    """ListLinkSamples of one node."""
    request = qkd_pb2.ListLinkSamplesRequest(peer_node_id=peer)
    response = yield from call(shared, request, qkd_pb2.ListLinkSamplesResponse, timeout=timeout, only=node)
    return [decode.link_sample(sample) for sample in response.samples]


def reset_link_baseline(
    shared: SharedState, node: str | None, peer: str, kme: str, timeout: float | None
) -> Flow[float | None]:
    """ResetLinkBaseline at one node."""
    request = qkd_pb2.ResetLinkBaselineRequest(peer_node_id=peer, kme_id=kme)
    response = yield from call(shared, request, qkd_pb2.ResetLinkBaselineResponse, timeout=timeout, only=node)
    return response.previous_qber_baseline if response.HasField("previous_qber_baseline") else None


def rotate_root(
    shared: SharedState, request_id: str, expected_epoch: int | None, timeout: float | None
) -> Flow[RootRotation]:
    """RotateRoot. Without an expected epoch, reads the active one first."""
    own_field = "expected_epoch" if expected_epoch is None else None
    if expected_epoch is None:
        known = yield from status(shared, None, timeout)
        expected_epoch = known.active_root.epoch if known.active_root else 0
    request = pb.RotateRootRequest(request_id=request_id, expected_epoch=expected_epoch)
    try:
        response = yield from call_or_replay(shared, request, pb.RotateRootResponse, own_field, timeout)
    except OutcomeUnknown as error:
        error.metadata["expected_epoch"] = str(request.expected_epoch)
        error.message += f" and expected_epoch {request.expected_epoch}"
        raise
    return RootRotation(request.expected_epoch, response.replayed, request_id, decode.header(response.header))


def require_supported(shared: SharedState, node: str | None, timeout: float | None) -> Flow[None]:
    """Raises UpgradeRequired before a change that a node before 0.13.0 may carry out in a harmful way.

    A caller that may not read the status is not held up, because the change does not need that permission.
    """
    if node is not None:
        yield from ensure_login(shared, timeout)
        name, _ = yield from locate(shared, node, (yield Pause(0)).time, timeout or shared.timeout)
        if shared.is_witness(name):  # it is refused the change anyway
            return
    with suppress(PermissionDenied):
        found = yield from status(shared, node, timeout)
        if is_old_release(found.version):
            raise UpgradeRequired(f"nothing has changed, because {describe_too_old(found.node_id)}")
