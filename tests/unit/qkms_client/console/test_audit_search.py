"""The logs of several nodes are merged by time, and one that fails does not stop the others."""

from dataclasses import replace
from datetime import UTC, datetime

from qkms_client.console.audit.search import AuditSearch
from qkms_client.errors import Unavailable
from qkms_client.types.access import AuditRecord


def record(second, method="CryptoService/Encrypt", code="OK"):
    return AuditRecord(second, datetime.fromtimestamp(second, UTC), "p", method, "", code, "", 0, (), (), b"")


async def log(*records, error=None):
    for each in records:
        yield each
    if error:
        raise error


async def test_pages_continue_across_nodes_and_failures():
    logs = {"a": log(record(9), record(4), record(1)), "b": log(record(7), record(5), error=Unavailable("gone"))}
    search = AuditSearch(logs, hides_routine=False)
    await search.extend(2)
    assert [(node, each.number) for node, each in search.found] == [("a", 9), ("b", 7)]
    assert not search.is_complete
    await search.extend(10)
    assert [each.number for _, each in search.found] == [9, 7, 5, 4, 1]
    assert (search.is_complete, list(search.errors)) == (True, ["b"])


async def test_only_polls_that_succeeded_are_hidden():
    poll = "ClusterService/GetStatus"
    search = AuditSearch(
        {"a": log(record(3, poll), record(2, poll, "PERMISSION_DENIED"), record(1))}, hides_routine=True
    )
    await search.extend(10)
    assert [each.number for _, each in search.found] == [2, 1]


async def test_only_the_consoles_own_refreshes_are_hidden():
    calls = [("me", "KeyService/ListKeys"), ("other", "KeyService/ListKeys"), ("me", "CryptoService/Decrypt")]
    records = (replace(record(3 - n, method), principal=who) for n, (who, method) in enumerate(calls))
    search = AuditSearch({"a": log(*records)}, hides_routine=True, own_principal="me")
    await search.extend(10)
    assert [each.number for _, each in search.found] == [2, 1]
