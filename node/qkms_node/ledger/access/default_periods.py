"""Replays the logs of cluster version 21, in which a new key that named no period got that of its tenant."""

from msgspec.structs import replace

from qkms.key_ids import tenant_of
from qkms_node.ledger import commands as c
from qkms_node.ledger.access.house_rules import is_object
from qkms_node.ledger.members.cluster_version import RELEASE_0_13, cluster_version
from qkms_node.ledger.state import State


def as_in_version_21(state: State, command: c.AnyCommand) -> c.AnyCommand:
    """Returns the command as that version has read it. Under later versions, it returns the command unchanged."""
    if not isinstance(command, c.CreateKey | c.ImportKey) or cluster_version(state) > RELEASE_0_13:
        return command
    tenant = state.tenants.get(tenant_of(command.key_id))
    creation = command.key if isinstance(command, c.ImportKey) else command
    if tenant is None or not (period_ms := tenant.max_rotation_period_ms) or creation.rotation_period_ms:
        return command
    transit = creation.transit
    if (
        is_object(creation)
        or creation.algorithm == "SECRET_DATA"
        or (transit and (transit.moved or (transit.imported and not transit.allow_rotation)))
        or (isinstance(command, c.ImportKey) and 0 < command.versions[-1].create_ms <= state.time_ms - period_ms)
    ):
        return command
    creation = replace(creation, rotation_period_ms=period_ms)
    return replace(command, key=creation) if isinstance(command, c.ImportKey) else creation
