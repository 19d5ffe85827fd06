"""A status searches only one part of the inventory, so the node must search the others by itself."""

import asyncio

import pytest

from basics.eventually import eventually
from one_node.local_node import local_node
from qkms_dev.cluster.waits import patient

pytestmark = pytest.mark.node


async def test_a_node_finishes_its_search_although_nobody_asks_for_its_status(tmp_path, monkeypatch):
    monkeypatch.setattr("qkms_node.service.certificates.inventory.PERIOD_S", 0.01)
    monkeypatch.setattr("qkms_node.access.expiring_clients.SEARCHED_AT_ONCE", 1)
    async with local_node(tmp_path) as node, asyncio.timeout(patient(3)):
        clients = node.node.base.inventory.expiring
        clients._outdated |= dict.fromkeys(f"spiffe://test/service/{number}" for number in range(5))

        async def is_finished():
            return not clients._outdated

        await eventually(is_finished)
