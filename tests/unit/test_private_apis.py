"""Code that relies on a library's private names notices when they change, and stops."""

from types import SimpleNamespace

import grpc
import hpack
import pytest
import sqlalchemy as sa
from sqlalchemy.exc import InvalidRequestError

from qkms_client.sqlalchemy import EncryptedString, assignments, guard, rendering, self_test
from qkms_client.transport.process import greenlets
from qkms_node.frontends.http2 import headers


@pytest.fixture
def select():
    """Runs a harmless statement as the first of its process."""

    def forget():
        self_test._find_problem.cache_clear()
        rendering._build_recorder.cache_clear()

    table = sa.Table("guarded", sa.MetaData(), sa.Column("secret", EncryptedString(lambda: None, "key")))
    engine = sa.create_engine("sqlite://")
    with engine.connect() as connection:
        table.create(connection)
        forget()
        yield lambda statement=None: connection.execute(sa.select(table) if statement is None else statement).all()
    engine.dispose()
    forget()


def test_the_guard_passes_its_self_test(select):
    assert select() == []
    assert self_test._find_problem(guard._allows, "postgresql") == ""


@pytest.mark.parametrize("method", list(rendering._CLAUSES))
def test_a_method_that_the_compiler_no_longer_calls_stops_encrypted_columns(select, monkeypatch, method):
    monkeypatch.delitem(rendering._CLAUSES, method)
    for _ in range(2):
        with pytest.raises(InvalidRequestError, match="not safe with SQLAlchemy"):
            select()
    assert select(sa.select(sa.literal(1))) == [(1,)]


@pytest.mark.parametrize("name", ["_values", "_multi_values", "_select_names", "_post_values_clause"])
def test_an_attribute_that_stays_empty_stops_encrypted_columns(select, monkeypatch, name):
    class Emptied:
        def __init__(self, statement):
            self.statement = statement

        def __getattr__(self, asked):
            return () if asked == name else getattr(self.statement, asked)

    original = assignments.list_assignments
    monkeypatch.setattr(assignments, "list_assignments", lambda statement: original(Emptied(statement)))
    with pytest.raises(InvalidRequestError, match="the guard allows"):
        select()


@pytest.mark.parametrize(
    ("owner", "name", "changed"),
    [
        (rendering, "_dispatcher", type("Other", (), {"__call__": lambda self: None})),
        (rendering, "_truncated_label", bytes),
        (guard, "list_elements", lambda roots: []),
        (EncryptedString, "_static_cache_key", ("same",)),
    ],
)
def test_other_changes_stop_encrypted_columns(select, monkeypatch, owner, name, changed):
    monkeypatch.setattr(guard, "TABLE_NAMES", {"guarded"})  # without the tables of earlier tests
    monkeypatch.setattr(owner, name, changed)
    with pytest.raises(InvalidRequestError, match="not safe with SQLAlchemy"):
        select()


def test_a_decoder_that_bypasses_its_table_is_noticed(monkeypatch):
    headers.check_hpack()
    monkeypatch.setattr(headers._Table, "add", hpack.table.HeaderTable.add)
    with pytest.raises(ImportError, match="hpack"):
        headers.check_hpack()


def test_a_channel_without_the_known_state_is_noticed():
    with grpc.insecure_channel("localhost:1") as channel:  # never connects
        greenlets._check_grpc(channel)
    with pytest.raises(RuntimeError, match="gevent"):
        greenlets._check_grpc(SimpleNamespace())
