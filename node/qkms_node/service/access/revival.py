"""Applies a deny of `keys.enable` to the other commands that can have its effect (`ledger.keys.revival`)."""

from msgspec.structs import replace

from qkms_node.access.guard import Guard
from qkms_node.ledger.apply import replay
from qkms_node.ledger.commands import AnyCommand
from qkms_node.ledger.keys.revival import MayRevive, refuse_revival
from qkms_node.ledger.members.cluster_version import RELEASE_0_9, cluster_version
from qkms_node.service.ledger.store import LedgerStore


def forbid_revival(guard: Guard, store: LedgerStore, command: AnyCommand) -> AnyCommand:
    """Returns the command, marked for the ledger's check if its caller is denied `keys.enable`.

    Members before 0.9.0 lack that check. While there is one, this node checks its own state, and raises QkmsError.
    """
    if not isinstance(command, MayRevive):
        return command
    if not guard.denies(command.request.principal, "keys.enable", command.key_id):
        return command
    with store.view() as state:
        if cluster_version(state) >= RELEASE_0_9:
            return replace(command, request=replace(command.request, enable_denied=True))
        if replay(state, command.request) is None:
            refuse_revival(state, command)
    return command
