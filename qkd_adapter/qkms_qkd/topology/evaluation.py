"""Evaluates a topology with the planner, for the links that its nodes would use. Pure."""

from collections.abc import Iterator

from msgspec.structs import replace

from qkms_qkd.plan.capacity import ClusterLayout, capacities
from qkms_qkd.plan.plausibility import find_warnings
from qkms_qkd.plan.report import Result, evaluate_plan
from qkms_qkd.topology.file import TopologyFile
from qkms_qkd.topology.layout import (
    analyse_topology,
    build_link,
    explain_unused_links,
    find_shared_kmes,
    list_usable_links,
)
from qkms_qkd.topology.planning import build_plan, renumber_link


def evaluate_topology(topology: TopologyFile) -> Result:
    """Returns the planner's result, with the analysis of the links that yield keys."""
    nodes = {site.id: count for site in topology.sites if (count := len(topology.list_holders(site.id)))}
    links = tuple(build_link(topology, link).route for link in list_usable_links(topology))
    encryptors = tuple((each.sites, each.pairs * each.keys_per_minute) for each in topology.encryptors)
    uses_qkd = topology.cluster.root_policy != "pqc_only" or bool(encryptors)
    result = evaluate_plan(
        build_plan(topology),
        ClusterLayout(nodes, links, encryptors=encryptors) if uses_qkd else ClusterLayout({}, ()),
    )
    return replace(result, analysis=analyse_topology(topology, find_keyless_fibres(topology)))


def find_keyless_fibres(topology: TopologyFile) -> list[frozenset[str]]:
    """The pairs of KMEs whose fibre yields no key according to the planner."""
    planned = zip(topology.fibres, capacities(build_plan(topology)), strict=True)
    return [frozenset(link.kmes) for link, capacity in planned if not capacity.secret_bps]


def find_topology_warnings(topology: TopologyFile) -> Iterator[str]:
    """Yields implausible values, and links that nodes do not use."""
    yield from (renumber_link(topology, warning) for warning in find_warnings(build_plan(topology)))
    yield from explain_unused_links(topology)
    yield from (f"{field}: {problem}" for field, problem in find_shared_kmes(topology))
