"""Derives the State of an object from its key, its version and its dates. Pure."""

from enum import IntEnum

from qkms_node.ledger.keys.records import VersionState
from qkms_node.ledger.kmip.objects import ENDED
from qkms_node.service.kmip.objects import ManagedObject


class State(IntEnum):
    """States of an object."""

    PRE_ACTIVE, ACTIVE, DEACTIVATED, COMPROMISED, DESTROYED, DESTROYED_COMPROMISED = range(1, 7)


def compute_state(one: ManagedObject, now_s: float) -> State:
    """The state that clients see: an object that an operator has disabled is Deactivated until it is enabled."""
    own = compute_own_state(one, now_s)
    suspended = one.key.disabled or (one.version is not None and one.version.state is VersionState.SUSPENDED)
    return State.DEACTIVATED if suspended and own < State.DEACTIVATED else own


def compute_own_state(one: ManagedObject, now_s: float) -> State:
    """The state that an object has, or returns to, while it is enabled. A rotation does not change it."""
    version = one.version
    given = one.record.restrictions
    if version is None or version.state in ENDED:
        return State.DESTROYED_COMPROMISED if version and version.compromise_ms else State.DESTROYED
    if version.compromise_ms:
        return State.COMPROMISED
    key = one.key
    is_revoked = version.version in (key.revoked or ()) or (key.deactivate_ms and version.version == key.primary)
    if is_revoked or given.is_deactivated(now_s):
        return State.DEACTIVATED
    return State.PRE_ACTIVE if given.is_pre_active(now_s) else State.ACTIVE
