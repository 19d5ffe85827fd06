"""A right revoked while a read waits for a fresh ledger no longer counts when the read is answered."""

from contextlib import nullcontext

import pytest

from ledgers.ledger_world import LedgerWorld, request, seeded
from qkms_node.access.guard import Guard
from qkms_node.errors import QkmsError
from qkms_node.ledger import commands as c
from qkms_node.ledger.access.records import RuleRecord
from qkms_node.service.access.authorization import admit
from qkms_node.service.ledger.freshness import LINEARIZABLE, Consistency, Freshness, Level

RULE = RuleRecord(("keys.get",))


class Catching(Freshness):
    """Replaces the wait: commands from other nodes arrive during it."""

    def __init__(self, world: LedgerWorld, *arriving: c.AnyCommand) -> None:
        self._world = world
        self._arriving = arriving

    async def ensure(self, wanted: Consistency) -> Consistency:
        for command in self._arriving:
            assert self._world.do(command).changed
        return wanted


def allowed() -> tuple[LedgerWorld, Guard]:
    world = seeded()
    assert world.do(c.CreatePolicy(request(), "p", "", (RULE,))).changed
    assert world.do(c.CreateRole(request(), "r", "", ("alice",), ("p",))).changed
    return world, Guard((), view=lambda: nullcontext(world.state))


async def test_a_right_that_stays_is_sufficient() -> None:
    world, guard = allowed()
    await admit(guard, Catching(world), LINEARIZABLE, "alice", "keys.get", "k")


async def test_a_right_revoked_during_the_wait_no_longer_counts() -> None:
    world, guard = allowed()
    catching = Catching(world, c.DeleteRole(request(), "r", 0))
    with pytest.raises(QkmsError, match=r"alice may not keys\.get"):
        await admit(guard, catching, LINEARIZABLE, "alice", "keys.get", "k")


BOUNDED = Consistency(Level.BOUNDED, max_staleness_ms=1_000)


async def test_an_unauthorised_bounded_read_is_refused_without_a_wait() -> None:
    world, guard = allowed()
    catching = Catching(world, c.DeleteRole(request(), "r", 0))
    with pytest.raises(QkmsError, match=r"eve may not keys\.get"):
        await admit(guard, catching, BOUNDED, "eve", "keys.get", "k")
    assert "r" in world.state.roles


@pytest.mark.parametrize("wanted", [LINEARIZABLE, Consistency(Level.AT_LEAST, revision=1)], ids=str)
async def test_a_right_learned_during_an_exact_read_counts(wanted: Consistency) -> None:
    world, guard = allowed()
    catching = Catching(world, c.CreateRole(request(), "s", "", ("eve",), ("p",)))
    await admit(guard, catching, wanted, "eve", "keys.get", "k")


async def test_an_unauthorised_exact_read_is_refused() -> None:
    world, guard = allowed()
    with pytest.raises(QkmsError, match=r"eve may not keys\.get"):
        await admit(guard, Catching(world), LINEARIZABLE, "eve", "keys.get", "k")
