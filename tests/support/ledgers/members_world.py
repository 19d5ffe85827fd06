"""A ledger with three founding members, and the command that adds another."""

import hashlib

import pytest

from ledgers.ledger_world import HOUR_MS, NODES, LedgerWorld, request, seeded
from qkms_node.ledger import commands as c
from qkms_node.ledger.members.records import MemberRecord, MemberRole

TOKEN = hashlib.sha256(b"token").digest()


def founder(node_id: str) -> MemberRecord:
    return MemberRecord(node_id, f"{node_id}:1", f"{node_id}:2", node_id, MemberRole.VOTER)


def adding(node_id: str = "node-4", tag: str = "", token: bytes = TOKEN, host: str = "") -> c.AddMember:
    host = host or node_id
    return c.AddMember(request(tag), node_id, f"{host}:1", f"{host}:2", host, token, HOUR_MS if token else 0)


@pytest.fixture
def world() -> LedgerWorld:
    """A cluster of three founding members with an active root."""
    world = seeded()
    world.do(c.BootstrapMembers(tuple(founder(n) for n in NODES)))
    for node in NODES:
        world.do(c.RegisterNode(node, b"m", b"x"))
    return world
