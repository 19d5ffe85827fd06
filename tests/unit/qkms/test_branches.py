"""Which states are on a branch. The ledger's model of backups checks that a cluster never disowns its past."""

import pytest

from qkms.backups.places import label_audit_copy, place_audit_copy
from qkms.branches import Branch, Mark, Place, list_branches

SHARED = Mark(1, b"shared", entry=5, revision=5, recent_revision=6)
# The clone was copied at revision 100, and made three changes between the times 5000 and 5100.
CLONED = Mark(2, b"cloned", entry=104, revision=103, recent_revision=101, recent_ms=5000, time_ms=5100)
CLONE = Branch((SHARED, CLONED))


@pytest.mark.parametrize(
    ("place", "is_on_clone"),
    [
        (Place((), 3, 3, 10), True),
        (Place((SHARED,), 100, 100, 900), True),
        (Place((SHARED,), 102, 101, 5050), True),
        (Place((SHARED,), 101, 101, 1000), False),
        (Place((SHARED,), 101, 101, 9000), False),
        (Place((SHARED,), 105, 100, 9000), False),
        (Place((SHARED,), 0, 104), False),
        (Place((SHARED, Mark(2, b"second")), 101, 100), False),
        (Place((SHARED, CLONED, Mark(3, b"future")), 120, 120), False),
    ],
)
def test_a_state_that_is_not_as_far_may_still_be_of_another_branch(place, is_on_clone):
    assert CLONE.has(place) == is_on_clone


def test_a_fork_outlasts_the_marks_of_the_starts_around_it():
    restarted = Branch((Mark(90, b"latest", entry=900, revision=900),))
    assert restarted.has(Place((SHARED,), 100, 100))
    assert not restarted.has(Place((SHARED, Mark(2, b"forked", is_fork=True)), 101, 100))


def test_a_cluster_without_marks_differs_from_its_upgraded_clone():
    places = [Place((), 90, 90), Place((CLONED._replace(number=1),), 130, 130)]
    assert len(list_branches(places)) == 1
    assert [each.id for each in list_branches([*places, Place((), 110, 110)])] == ["unmarked", b"cloned".hex()]


@pytest.mark.parametrize("label", ["", "@2.zz", "@.636c6f6e6564", label_audit_copy(CLONE.marks)])
@pytest.mark.parametrize(
    "content", [b"", b"\xff\n", b"[]\n", b"[" * 9000 + b"\n", b'{"revision":1e999}\n'], ids=len
)
def test_a_damaged_audit_copy_is_placed_by_its_name_alone(tmp_path, label, content):
    path = tmp_path / f"test@0@set@node-1{label}@000000000001-000000000002.jsonl"
    path.write_bytes(content)
    marks = (Mark(2, b"cloned"),) if label == label_audit_copy(CLONE.marks) else ()
    assert place_audit_copy(path) == Place(marks, 0, 0)
