"""The life cycle of a key version: commands follow the table, and the documentation shows the same table."""

import re
from pathlib import Path

import pytest

from ledgers.ledger_world import HOUR_MS, LedgerWorld, request, seeded
from qkms_node.ledger import commands as c
from qkms_node.ledger.keys.records import VersionState as S
from qkms_node.ledger.keys.transitions import DECRYPTS, ENCRYPTS, VERSION_TRANSITIONS, Step, next_state
from qkms_node.ledger.store.snapshot import digest

ARCHITECTURE = Path(__file__).parents[5] / "ARCHITECTURE.md"
STATES = list(S)

# The client commands that are allowed or refused by the table alone, for a version that is not primary.
COMMANDS: dict[Step, type[c.Mutation]] = {
    Step.DEACTIVATE: c.DeactivateVersion,
    Step.DISABLE: c.DisableVersion,
    Step.ENABLE: c.EnableVersion,
    Step.COMPROMISE: c.CompromiseVersion,
    Step.SCHEDULE_DESTROY: c.DestroyVersion,
    Step.RESTORE: c.RestoreVersion,
    Step.ABORT: c.AbortVersion,
}


def with_version_in(state: S) -> tuple[LedgerWorld, int]:
    """A key with an active primary version and another version in `state`, reached only by commands."""
    world = seeded()
    world.create()
    match state:
        case S.ACTIVE:
            return world, 1
        case S.PRE_ACTIVATION:
            world.stage_version()
            return world, 2
        case _:
            world.rotate(1)
    steps: dict[S, list[c.AnyCommand]] = {
        S.DEACTIVATED: [],
        S.SUSPENDED: [c.DisableVersion(request(), "payments", 1)],
        S.COMPROMISED: [c.CompromiseVersion(request(), "payments", 1, "lost laptop")],
        S.DESTROY_SCHEDULED: [c.DestroyVersion(request(), "payments", 1, HOUR_MS)],
        S.DESTROYED: [c.DestroyVersion(request(), "payments", 1, 0), c.AdvanceTime()],
    }
    for command in steps[state]:
        world.do(command)
    return world, 1


def command_of(step: Step, version: int) -> c.AnyCommand:
    match step:
        case Step.SCHEDULE_DESTROY:
            return c.DestroyVersion(request(), "payments", version, HOUR_MS)
        case Step.COMPROMISE:
            return c.CompromiseVersion(request(), "payments", version, "why")
        case Step.ABORT:
            return c.AbortVersion(request(), "payments", version, "why")
        case Step.DEACTIVATE:
            return c.DeactivateVersion(request(), "payments", version)
        case Step.DISABLE:
            return c.DisableVersion(request(), "payments", version)
        case Step.ENABLE:
            return c.EnableVersion(request(), "payments", version)
        case _:
            return c.RestoreVersion(request(), "payments", version)


@pytest.mark.parametrize("state", STATES, ids=lambda s: s.name)
def test_every_state_can_be_reached_by_commands(state: S) -> None:
    world, version = with_version_in(state)
    assert world.state.versions["payments", version].state is state


@pytest.mark.parametrize("step", COMMANDS, ids=lambda s: s.value)
@pytest.mark.parametrize("state", STATES, ids=lambda s: s.name)
def test_commands_follow_the_table(state: S, step: Step) -> None:
    world, version = with_version_in(state)
    if state is S.ACTIVE and step is Step.ENABLE:
        step = Step.ENABLE_PRIMARY
    if state is S.ACTIVE and step is Step.SCHEDULE_DESTROY:
        assert world.do(command_of(step, version)).code == "VERSION_IS_PRIMARY"
        return
    target = next_state(state, step)
    before = digest(world.state)
    outcome = world.do(command_of(Step.ENABLE if step is Step.ENABLE_PRIMARY else step, version))
    if target is None:
        assert (outcome.code, outcome.metadata) == ("ILLEGAL_TRANSITION", {"state": state.name})
        assert digest(world.state) == before
        return
    assert outcome.code == ""
    assert world.state.versions["payments", version].state is target
    assert outcome.changed or outcome.note


def test_no_transition_leaves_destroyed_or_returns_to_pre_activation() -> None:
    assert {t for (s, _), t in VERSION_TRANSITIONS.items() if s is S.DESTROYED} == {S.DESTROYED}
    assert S.PRE_ACTIVATION not in VERSION_TRANSITIONS.values()


def test_a_compromised_version_never_protects_again() -> None:
    reached = {S.COMPROMISED}
    frontier = {S.COMPROMISED}
    while frontier:
        frontier = {
            target
            for (state, step), target in VERSION_TRANSITIONS.items()
            # Compromised versions have their own restore step.
            if state in frontier and step is not Step.RESTORE
        } - reached
        reached |= frontier
    assert not reached & ENCRYPTS


def test_only_active_versions_protect_and_staged_ones_are_unused() -> None:
    assert frozenset({S.ACTIVE}) == ENCRYPTS
    assert ENCRYPTS < DECRYPTS
    assert S.PRE_ACTIVATION not in DECRYPTS | ENCRYPTS


def test_the_diagram_in_the_architecture_matches_the_table() -> None:
    drawn = set(re.findall(r"^ *([A-Z_]+) --> ([A-Z_]+): ([a-z_]+)$", ARCHITECTURE.read_text(), re.MULTILINE))
    table = {
        (state.name, target.name, step.value)
        for (state, step), target in VERSION_TRANSITIONS.items()
        if state is not target
    }
    assert drawn == table
