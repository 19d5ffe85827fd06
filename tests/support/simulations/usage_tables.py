"""Gives simulated nodes their usage tables, although SQLite cannot reach a simulated disk."""

import sqlite3
from contextlib import contextmanager

import pytest

from qkms_node.audit import usage_table


@pytest.fixture(autouse=True)
def usage_tables(monkeypatch):
    """Each table is in memory, so a node that starts counts its log again."""
    opened = []

    @contextmanager
    def open_in_memory(table):
        if not hasattr(table, "database"):
            table.database = sqlite3.connect(":memory:")
            table.database.executescript(usage_table._SCHEMA)
            opened.append(table.database)
        with table.database:
            yield table.database

    monkeypatch.setattr(usage_table.UsageTable, "_open", open_in_memory)
    yield
    for database in opened:
        database.close()
