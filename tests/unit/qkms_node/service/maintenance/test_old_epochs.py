"""Destroyed root epochs stay in the ledger for ever, so no periodic work may go through all epochs."""

import traceback

import pytest

from basics.eventually import eventually
from one_node.local_node import local_node
from qkms_client import AsyncClient
from qkms_node.ledger.store.counted import RootTable
from qkms_node.ledger.store.tables import Table

pytestmark = pytest.mark.node


async def test_neither_maintenance_nor_the_status_scans_all_epochs(tmp_path, monkeypatch):
    scans = set()

    def note_scan(table):
        callers = [each for each in traceback.extract_stack()[:-1] if "/store/" not in each.filename]
        scans.add(callers[-1].name)
        return Table.filled(table)

    async def is_first_destroyed():
        with node.node.base.store.view() as state:
            return [root.epoch for root in state.roots.list_needed()] == [2]

    async with local_node(tmp_path) as node, AsyncClient(node.profile()) as kms:
        await kms.create_key("cards")
        monkeypatch.setattr(RootTable, "filled", note_scan)
        await kms.rotate_root()
        await eventually(is_first_destroyed)
        await kms.status("node-1")
        await kms.list_members()
        assert scans <= {"estimate_restore_bytes"}, "that function reads only a sample"
