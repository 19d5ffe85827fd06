"""Starts a history whose revisions and version numbers are above those of every lost one.

Nobody knows how far a lost history got, and one backup may be restored twice. Only the time has certainly advanced
since, so both numbers are derived from it. The first revision is the number of microseconds since 1970. Version
numbers have fewer digits, so the first one is the number of seconds since 2026: a history that starts on 2 January
2026 at 00:00 UTC continues with version 86,400.

If the ledger's numbers are already ahead of the clock, they advance by the time that has passed instead.
"""

from msgspec import UNSET
from msgspec.structs import replace

from qkms_node.ledger.commands import Outcome, StartHistory
from qkms_node.ledger.history.doubtful import set_aside
from qkms_node.ledger.history.records import HistoryCause, HistoryRecord
from qkms_node.ledger.keys.lead_time import restart_lead_time
from qkms_node.ledger.keys.rules import replan
from qkms_node.ledger.members.cluster_version import RELEASE_0_5, cluster_version
from qkms_node.ledger.registry import applies
from qkms_node.ledger.roots.exposure import mark_used
from qkms_node.ledger.state import State

VERSIONS_SINCE_S = 1_767_225_600  # 2026-01-01
MAX_BY_CLOCK = 900_000_000
"""Version numbers have at most nine digits, so a clock in the far future must not use them up."""
IMPORTED_AHEAD = 100_000_000
SKIPPED_VERSIONS = 1_000
SKIPPED_REVISIONS = 1_000_000


def find_highest_importable(state: State) -> int:
    """Returns the highest number that an imported version may have.

    The next history starts above the numbers of every key. Without this limit, a single import with a huge number
    would use up the numbers that later histories derive from the clock.
    """
    return max(state.first_version, state.time_ms // 1000 - VERSIONS_SINCE_S) + IMPORTED_AHEAD


def skip_lost_revisions(now_ms: int, base_revision: int, base_ms: int) -> int:
    """Returns a revision that a lost history cannot have reached, if it was at `base_revision` at `base_ms`.

    This assumes that a cluster makes less than one change per microsecond.
    """
    return max(now_ms * 1000, base_revision + max(0, now_ms - base_ms) * 1000)


def _skip_lost_versions(state: State, now_ms: int, base_ms: int) -> int:
    """Returns a version number that no lost history has reached.

    The number should stay close to the clock. If a history starts ahead of the clock, a later restore of an older
    backup could use the same numbers again. So the margin SKIPPED_VERSIONS is added only if the clock is no guide,
    because it is wrong or a key's numbers are far ahead of it. Before cluster version 13, it is always added.
    """
    clock = now_ms // 1000 - VERSIONS_SINCE_S
    passed_s = max(0, now_ms - base_ms) // 1000
    highest = max(state.first_version, max((key.version_count for key in state.keys.values()), default=0))
    is_near_clock = highest + passed_s < clock + SKIPPED_VERSIONS // 2 and clock < MAX_BY_CLOCK
    highest += 1 if is_near_clock and cluster_version(state) >= RELEASE_0_5 else SKIPPED_VERSIONS
    return max(highest, min(max(clock, highest + passed_s), MAX_BY_CLOCK))


def start_history(state: State, cause: HistoryCause, now_ms: int, base_revision: int, base_ms: int) -> None:
    """Starts a history at the revision that the current command will have. Watches must begin anew."""
    history_id = max(skip_lost_revisions(now_ms, base_revision, base_ms), state.revision + SKIPPED_REVISIONS)
    first_version = _skip_lost_versions(state, now_ms, base_ms)
    state.histories[history_id] = HistoryRecord(history_id, cause, now_ms, base_revision, base_ms, first_version)
    state.revision = history_id - 1
    state.forget_events()
    state.branch_marks.clear()
    mark_used(state)  # the lost machines know the roots, and the lost history may have exposed them
    # The cluster may have been lost before anybody had read a published version.
    for key_id in sorted(key.key_id for key in state.keys.values() if key.staged):
        state.keys[key_id] = replan(state, restart_lead_time(state, state.keys[key_id], now_ms))


@applies(StartHistory)
def _start_history(state: State, command: StartHistory) -> Outcome:
    start_history(state, command.cause, command.now_ms, state.revision, state.time_ms)
    if command.base is not UNSET:
        revision, time_ms = command.base
        started = state.histories[state.history_id]
        state.histories[state.history_id] = replace(started, base_revision=revision, base_ms=time_ms)
    for key_id, number in command.doubtful or ():
        set_aside(state, key_id, number)
    # A lost entry may have delivered one of these keys, which must not happen again.
    state.sae_keys.become({})
    return Outcome(state.revision + 1, changed=True)
