"""Lets one approval cover a whole task: an approved grant stands for later approvals. Pure.

Alice grants herself `crypto.rewrap` on a key for an hour, and Bob approves that. The grant's record keeps his
certificate. During that hour, each node treats her rewraps with this key as approved by Bob. A grant without such
a certificate, such as one from a service or from before the approvers were named, replaces no approval.
"""

from qkms_node.ledger.access.records import GrantRecord

LIFETIME_MS = 24 * 3600 * 1000
"""How long after its creation a grant replaces approvals, even if it lasts longer."""

ACTIONS = frozenset[str]().union(
    (f"crypto.{each}" for each in ("encrypt", "encrypt_raw", "decrypt", "decrypt_raw", "rewrap", "data_key")),
    (f"crypto.{each}" for each in ("sign", "verify", "mac", "verify_mac", "derive", "encapsulate", "decapsulate")),
    (f"keys.{each}" for each in ("enable", "restore", "rotate", "stage", "activate")),
)
"""The actions for which it does.

None of them ends a key version, lifts a key's protection, or lets the grantee know a key's material.
"""


def is_current(grant: GrantRecord, now_ms: int) -> bool:
    """Whether an approved grant is still young enough to replace approvals."""
    return now_ms < min(grant.expire_ms, grant.create_ms + LIFETIME_MS)
