"""Chooses the id of a new KMIP object. Clients cannot name objects, so the node puts them into their tenant."""

import uuid

from qkms.key_ids import join_object_id
from qkms_node.access.guard import Guard
from qkms_node.ledger.access.quotas import belongs
from qkms_node.service.ledger.store import LedgerStore


def choose_object_id(guard: Guard, store: LedgerStore, principal: str) -> str:
    """Returns `kmip-UUID`, or `TENANT.kmip-UUID` for the principal's first tenant in which it may create keys.

    Rules for `kmip-*` and `*` predate objects of tenants, and keep their ids, unless they are for own keys.
    """
    unique = str(uuid.uuid4())
    plain = join_object_id("", unique)
    if guard.allows(principal, "keys.create", plain, creator=""):
        return plain
    with store.view() as state:
        tenants = sorted(name for name, tenant in state.tenants.items() if belongs(tenant, principal))
    inside = (join_object_id(tenant, unique) for tenant in tenants)
    return next((uid for uid in inside if guard.allows(principal, "keys.create", uid)), plain)
