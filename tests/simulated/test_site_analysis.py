"""Nodes do what `qkms.sites` predicts for each single failure of a layout."""

import asyncio
from contextlib import asynccontextmanager, suppress
from datetime import timedelta

import pytest

from qkms.sites import Link, Site, analyse
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_client.errors import QkmsError
from simulations.directed import simulated

pytestmark = pytest.mark.slow

LAYOUTS = {
    "one link": Sites.parse("a:1,2 b:3", "a-b"),
    "witness": Sites.parse("a:1 b:2 w:3!", "a-b"),
    "chain": Sites.parse("a:1 b:2 c:3", "a-b b-c", kme_per_link=True),
    "ring": Sites.parse("a:1,2 b:3 c:4 d:5", "a-b b-c c-d d-a"),
}
MIRRORED = {
    "one link": {"node-2"},
    "witness": {"node-2", "b"},
    "chain": {"node-3", "c", "b - c"},
    "ring": {"node-2", "node-4", "node-5", "c", "d", "c - d", "d - a"},
}
"""Failures that are like an earlier one."""


def list_cases():
    for name, layout in LAYOUTS.items():
        sites = [
            Site(
                site,
                voters=layout.list_holders(site),
                witnesses=[node for node in layout.list_machines(site) if node in layout.witnesses],
            )
            for site in dict.fromkeys(layout.site_of.values())
        ]
        for failure in analyse(sites, [Link(link) for link in layout.links]).failures:
            if failure.name not in MIRRORED[name]:
                yield pytest.param({"sites": layout}, failure, id=f"{name}, {failure.kind} {failure.name}")


@asynccontextmanager
async def lose_node(host):
    with host.keep_down():
        host.lose_power()
        yield


def inject(sim, failure):
    if failure.kind == "node":
        return lose_node(sim.hosts[failure.name])
    return (
        sim.lose_site(failure.name)
        if failure.kind == "site"
        else sim.qkd.cut(*failure.name.split(" - "), drained=True)
    )


async def succeeds(sim, call):
    with suppress(QkmsError):
        await sim.retry(call, 10)
        return True
    return False


@pytest.mark.parametrize(("plan", "failure"), list(list_cases()))
@simulated()
async def test_failure_has_the_predicted_effect(sim, plan, failure):
    client = sim.operator
    await client.create_key("data", max_staleness=timedelta(seconds=5))
    async with inject(sim, failure):
        await asyncio.sleep(10)
        usable = await succeeds(sim, lambda: client.encrypt("data", b"x"))
        writes = await succeeds(sim, lambda: client.rotate_root())
        rotated = await sim.wait_until(lambda: sim.truth.active_epoch > 1, 20)
        grade = sim.truth.roots[sim.truth.active_epoch].grade.name if rotated else None
        assert (writes, usable, grade) == (failure.writes, failure.keys == "usable", failure.rotation)
