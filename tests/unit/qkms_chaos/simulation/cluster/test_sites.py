"""A plan's topology decides the machines, KMEs, configurations and round trips of a simulated cluster."""

import pytest

from qkms_chaos.simulation.cluster.plan import Plan
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_qkd.errors import LinkError
from simulations.directed import simulated

pytestmark = pytest.mark.node


def test_the_notation_names_sites_witnesses_and_spares():
    sites = Sites.parse("a:1,2 b:3,+5 w:4!", links="a-b", preferred="a")
    plan = Plan(sites=sites)
    assert (plan.nodes, plan.spares, sites.witnesses, sites.names) == (4, 1, ("node-4",), ["a", "b"])
    assert sites.describe() == "a:1,2 b:3,+5 w:4! a-b declared=all preferred=a"


@pytest.mark.parametrize(
    ("sites", "links", "problem"),
    [("a:1,3", "", "without gaps"), ("a:+1,2", "", "spares last"), ("a:1 w:2!", "a-w", "no witnesses in w")],
)
def test_an_impossible_topology_is_refused(sites, links, problem):
    with pytest.raises(ValueError, match=problem):
        Sites.parse(sites, links)


@simulated(sites=Sites.parse("a:1,2 b:3 c:4 w:5!", "a-b b-c", kme_per_link=True), round_trip_ms=80, ready=False)
async def test_keys_and_round_trips_follow_the_topology(sim):
    [link] = [link for link in sim.hosts["node-1"].config.cluster.links if "c" in link.sites]
    assert link.kmes == ("kme-b-c", "kme-c-b")
    assert sim.hosts["node-5"].config.qkd is None
    assert sim.network.draw_delay("node-1", "node-2") < 0.001 < 0.04 < sim.network.draw_delay("node-1", "node-3")
    [key] = await sim.qkd.open_link("node-2", "node-3").draw(1)
    assert sim.qkd.deliveries[key.key_id].kmes == ("kme-a-b", "kme-b-a")
    async with sim.qkd.cut("a", "b", drained=True):
        with pytest.raises(LinkError):
            await sim.qkd.open_link("node-1", "node-3").draw(100)
        assert sim.qkd.get_site("b", towards="c").kme.links["kme-c-b"].state().up


@simulated(sites=Sites.parse("a:1,2", declared="none", relaying=True), ready=False)
async def test_a_key_within_a_site_is_not_quantum(sim):
    one, other = sim.qkd.open_link("node-1", "node-2"), sim.qkd.open_link("node-2", "node-1")
    [key] = await one.draw(1)
    assert not sim.qkd.deliveries[key.key_id].is_quantum
    assert (await one.status()).certificate == (await other.status()).certificate != ""
