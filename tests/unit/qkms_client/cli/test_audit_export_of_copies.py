"""An export has every mutation that any member has, whichever of them was rebuilt or away."""

from types import SimpleNamespace

import pytest

from qkms_client import AuditChain
from qkms_client.cli.audit.reading import export_chain
from qkms_client.errors import HistoryCompacted

WHOLE = [*range(1, 10)]
REBUILT = [7, 8, 9]
WAS_AWAY = [1, 2, 3, 8, 9]


class Members:
    """Answers like nodes with these record numbers. Real ones skip records only beyond 10,000 mutations."""

    def __init__(self, copies):
        self.copies = {f"node-{n}": copy for n, copy in enumerate(copies)}

    def query_audit(self, chain, *, node, after, page_size):
        copy = self.copies[node]
        if 0 < after < copy[0] - 1:
            raise HistoryCompacted("archived or deleted")
        return (SimpleNamespace(number=n, line=b"%d" % n, damage="") for n in copy if n > after)


@pytest.mark.parametrize(
    ("copies", "expected"),
    [
        ([WHOLE, WHOLE], WHOLE),
        ([REBUILT, WHOLE], WHOLE),
        ([WAS_AWAY, REBUILT, [3, 4, 5, 6, 7, 8, 9]], WHOLE),
        ([WHOLE[:5], WHOLE], WHOLE),
        ([REBUILT, WAS_AWAY], [1, 2, 3, 7, 8, 9]),
        ([[8, 9], REBUILT], REBUILT),
    ],
)
def test_the_copies_of_the_members_are_joined(tmp_path, copies, expected):
    members = Members(copies)
    path = tmp_path / "mutations.jsonl"
    exported = export_chain(members, path, AuditChain.MUTATIONS, [*members.copies], 9, None)
    assert [*map(int, path.read_text().split())] == expected
    skipped = [n for first, last in exported.skipped for n in range(first, last + 1)]
    assert sorted(expected + skipped) == WHOLE
