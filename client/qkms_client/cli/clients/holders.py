"""Chooses the nodes for commands that visit them all."""

from collections.abc import Callable
from contextlib import suppress

from qkms_client.cli.clients.command_client import CommandClient
from qkms_client.cli.printing.output import warn
from qkms_client.errors import DeadlineExceeded, QkmsError, Unavailable
from qkms_client.sync.client import Client
from qkms_client.types import Grade, Member, NodeStatus


def list_holders(client: CommandClient, timeout: float | None, report: Callable[[str], None] = warn) -> list[str]:
    """Returns the members without the witnesses. If no node names them, it reports that, and returns those it
    knows.
    """
    try:
        members = client.status(timeout=timeout or client.profile.attempt_timeout_s).members
    except QkmsError:
        census = client.take_census(timeout or client.profile.attempt_timeout_s)
        for omission in census.describe_omissions():
            report(omission)
        return [name for node, name in census.names.items() if node not in census.witnesses] or list(
            client.endpoints
        )
    witnesses = {member.id for member in members if member.witness}
    nodes = client.list_nodes(timeout=timeout)
    return [node for node in nodes if node not in witnesses and not client.is_witness(node)] or nodes


def list_omitted(client: Client, nodes: list[str], timeout: float | None) -> list[Member]:
    """Returns the members, without witnesses, that none of `nodes` stands for; none if no node names the members.

    `list_holders` omits those that a pinned profile lacks, and those outside the profile that have not joined.
    """
    limit = timeout or client.profile.attempt_timeout_s
    try:
        members = client.status(timeout=limit).members
    except QkmsError:
        return []
    omitted = {member.id: member for member in members if not member.witness and member.id not in nodes}
    for alias in set(nodes) - {member.id for member in members} if omitted else ():
        with suppress(QkmsError):
            omitted.pop(client.status(alias, timeout=limit).node_id, None)
    return list(omitted.values())


def is_out_of_reach(client: Client, node: str, response: object) -> bool:
    """Whether a member that the profile lacks gave no response. It may be behind NAT."""
    return node not in client.endpoints and isinstance(response, Unavailable | DeadlineExceeded)


def drop_unreachable(client: Client, nodes: list[str], timeout: float | None, effect: str) -> list[str]:
    """Returns the nodes without those that are out of reach, unless all are. `effect`: for the warning."""
    if set(nodes) <= set(client.endpoints):
        return nodes
    found = client.status_of_all(timeout=timeout)
    reached = [node for node in nodes if not is_out_of_reach(client, node, found.get(node))] or nodes
    statuses = (each for each in found.values() if isinstance(each, NodeStatus))
    witnesses = {member.id for status in statuses for member in status.members if member.witness}
    for node in (node for node in nodes if node not in reached):
        if node in witnesses:  # no profile may name one
            warn(f"the witness {node} {effect}: it does not respond ({found[node]})")
        else:
            warn_out_of_reach(node, effect, found[node])
    return reached


def warn_out_of_reach(node: str, effect: str, error: object) -> None:
    """Warns that a command goes on without this member."""
    warn(f"{node} {effect}: it does not respond; if it runs, put its address into your profile ({error})")


def uses_qkd(client: Client, timeout: float | None) -> bool:
    """Whether a root in use has QKD; True if no node says."""
    try:
        uses = client.status(timeout=timeout or client.profile.attempt_timeout_s).epoch_uses
    except QkmsError:
        return True
    return not uses or any(use.grade is not Grade.PQC for use in uses)
