"""Finds the nodes that hold roots, for commands that witnesses have no part in."""

from qkms_client.errors import QkmsError
from qkms_client.sync.client import Client


def list_holders(client: Client, timeout: float | None) -> list[str]:
    """Returns the members without the witnesses; the nodes of the profile if no node names the members."""
    try:
        members = client.status(timeout=timeout or client.profile.attempt_timeout_s).members
    except QkmsError:
        return list(client.endpoints)
    witnesses, nodes = {member.id for member in members if member.witness}, client.list_nodes(timeout=timeout)
    return [node for node in nodes if node not in witnesses] or nodes
