"""Explains a refusal that follows the expiry of a grant. Pure."""

from datetime import UTC, datetime

from qkms.access_patterns import PART_OF
from qkms_node.ledger.state import State


def describe_expired_grant(state: State, principal: str, action: str, key_id: str) -> str:
    """Names the last grant that has covered this call until it expired. Empty if the node remembers none."""
    for grant in reversed(state.grants.expired.get(principal, ())):
        if key_id in grant.keys and (action in grant.actions or PART_OF.get(action) in grant.actions):
            end = datetime.fromtimestamp(grant.expire_ms // 1000, UTC)
            return f"grants/{grant.grant_id} expired at {end:%Y-%m-%d %H:%M:%S} UTC"
    return ""
