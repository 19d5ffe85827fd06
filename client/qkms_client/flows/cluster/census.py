"""Finds all members, for a result that holds only if every one of them was asked.

`cluster.list_nodes` falls back to the profile's nodes in silence. A census says what it could not find out.
"""

from contextlib import suppress
from dataclasses import dataclass, field

from qkms.v1 import cluster_pb2 as pb
from qkms_client.errors import PermissionDenied, QkmsError
from qkms_client.transport.calls.call import SharedState, call, ensure_login
from qkms_client.transport.flow import Flow


@dataclass
class Census:
    """The members that have joined.

    Attributes:
        names: The name under which the client calls each member, by the member's id.
        witnesses: The ids of the witnesses.
        excluded: The members, other than witnesses, to which a profile with `pin_endpoints` does not lead.
        error: Why no node has named the members. `names` then has the nodes that the client knows.
    """

    names: dict[str, str] = field(default_factory=dict)
    witnesses: set[str] = field(default_factory=set)
    excluded: list[str] = field(default_factory=list)
    error: QkmsError | None = None

    def describe_omissions(self) -> list[str]:
        """Returns a sentence for each reason why `names` may lack a member that serves keys."""
        if self.error is not None:
            return [f"members may be left out, because no node has named them: {self.error}"]
        return [
            f"{node} is left out: your profile has pin_endpoints, and does not reach it" for node in self.excluded
        ]


def take_census(shared: SharedState, timeout: float | None) -> Flow[Census]:
    """Asks a node for the members, and finds out which of them the profile's names lead to."""
    yield from ensure_login(shared, timeout)
    try:
        _, members = yield from _fetch_members(shared, None, timeout)
    except QkmsError as error:
        names = {name: name for name in _list_known(shared)}
        return Census(names, set(filter(shared.is_witness, names)), error=error)
    known = _list_known(shared)
    census = Census({name: name for name in known if name in members})
    census.witnesses = {node for node, member in members.items() if member.witness}
    joined = [node for node, member in members.items() if member.joined]
    for alias in known:
        if alias not in members and not (census.names and census.names.keys() >= set(joined)):
            with suppress(QkmsError):  # its member, if it has one, is dealt with below
                node, _ = yield from _fetch_members(shared, alias, timeout)
                census.names.setdefault(node, alias)
    for node in joined:
        if shared.directory is not None:
            census.names.setdefault(node, node)
        elif node not in census.names and node not in census.witnesses:
            census.excluded.append(node)
    return census


def _list_known(shared: SharedState) -> list[str]:
    if shared.directory is None or not shared.directory.members:
        return list(shared.router.endpoints)
    return shared.directory.list_nodes()


def _fetch_members(
    shared: SharedState, node: str | None, timeout: float | None
) -> Flow[tuple[str, dict[str, pb.Endpoint | pb.Member]]]:
    """Returns the id of the node that responds, and the members by id."""
    try:
        listed = yield from call(
            shared, pb.ListEndpointsRequest(), pb.ListEndpointsResponse, timeout=timeout, only=node
        )
    except PermissionDenied:
        found = yield from call(shared, pb.GetStatusRequest(), pb.GetStatusResponse, timeout=timeout, only=node)
        shared.record_status(found)
        return found.header.node_id, {member.id: member for member in found.status.members}
    shared.record_endpoints(listed)
    return listed.header.node_id, {member.node_id: member for member in listed.endpoints}
