"""A new history's version numbers lie above those of the lost ones, which only the clock reveals."""

from itertools import product

import pytest

from qkms_node.ledger.history.records import HistoryCause
from qkms_node.ledger.history.rules import VERSIONS_SINCE_S, start_history
from qkms_node.ledger.members.cluster_version import RELEASE_0_4, RELEASE_0_5
from qkms_node.ledger.state import State

BACKUP_S = 1_800_000_000
CLOCK = BACKUP_S - VERSIONS_SINCE_S


def recover(times, version=RELEASE_0_5):
    """The first version after recoveries at these seconds, each from the state that the one before left."""
    state = State()
    state.cluster_versions[version] = 0
    for base_s, now_s in zip((0, *times), times, strict=False):
        base_ms = (BACKUP_S + base_s) * 1000
        now_ms = (BACKUP_S + now_s) * 1000
        start_history(state, HistoryCause.BACKUP_RESTORED, now_ms, state.revision, base_ms)
        state.revision += 1
    return state.first_version


def test_any_earlier_backup_is_restored_above_every_history_since():
    times = (10, 20, 30, 40, 50)
    for chosen in product((False, True), repeat=len(times)):
        kept = [time for time, is_kept in zip(times, chosen, strict=True) if is_kept]
        assert recover([*kept, 60]) > recover(times)


def test_numbers_leave_a_margin_where_the_clock_is_no_guide():
    assert recover([3_600, 0]) == CLOCK + 3_600 + 1_000


@pytest.mark.parametrize(("version", "ahead"), [(RELEASE_0_4, 1_000), (RELEASE_0_5, 1)])
def test_the_rule_changes_only_when_every_node_has_it(version, ahead):
    assert recover([60, 120], version) == CLOCK + 120 + ahead
