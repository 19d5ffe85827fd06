"""Distributes the demand for keys over the links of a plan. Pure.

A key between sites without a link of their own passes trusted relays and costs one key on every link of its route.
Each demand takes the route with the fewest relays that still has room, the largest demand first.

The cluster needs keys only on its own links. If one fails, its nodes pass the root on over the others.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from itertools import pairwise

import networkx as nx

from qkms_qkd.kme.network.route import Route, relays
from qkms_qkd.plan.blocks import compute_rate
from qkms_qkd.plan.file import LinkSection, NetworkPlan

DAY_S = 86_400.0
Pair = tuple[str, str]


@dataclass(frozen=True)
class Capacity:
    """A link and what it yields, averaged over a day.

    `secret_bps` is the planned rate, with finite blocks and the link's margin. `no_margin_bps` is the rate at
    `loss_db`, and `ideal_bps` that of infinitely many pulses there. The QBER is that at `loss_db`.
    `field_share`: the part of a modelled rate that the slowest field trial reached (`field_trials`).
    """

    link: LinkSection
    loss_db: float
    secret_bps: float
    qber: float | None
    no_margin_bps: float
    ideal_bps: float
    field_share: float = 1.0

    @property
    def low_bps(self) -> float:
        """The rate by which a plan is judged."""
        return self.secret_bps * self.field_share

    @property
    def sites(self) -> frozenset[str]:
        """Both ends."""
        return frozenset(self.link.sites)


@dataclass(frozen=True)
class Demand:
    """The secret bits per second that two sites need for one purpose.

    If `over` is given, the demand may use only these routes, alone or joined end to end.
    """

    sites: Pair
    purpose: str
    bps: float
    over: tuple[Route, ...] | None = None
    is_cluster: bool = False


@dataclass(frozen=True)
class ClusterLayout:
    """How a cluster uses the network.

    Attributes:
        nodes: By site, the number of nodes that hold roots.
        links: The route of each link that the nodes use.
        relays_anywhere: Whether the nodes also accept keys that were relayed over any other route.
        encryptors: For each pair of sites, the fresh keys per minute that the cluster supplies.
    """

    nodes: Mapping[str, int]
    links: tuple[Route, ...]
    relays_anywhere: bool = False
    encryptors: tuple[tuple[Pair, float], ...] = ()


@dataclass(frozen=True)
class Supply:
    """How a demand is met. `route` is empty if there is none; `enough` says whether it has room for the demand."""

    demand: Demand
    route: Route
    enough: bool

    @property
    def relays(self) -> list[str]:
        """The sites whose KMEs relay the keys. At the other sites on the route, nodes pass the root on."""
        over = self.demand.over
        return [site for site in relays(self.route) if over is None or any(site in relays(r) for r in over)]


@dataclass
class Distribution:
    """All supplies, and the bits per second that each link spends."""

    supplies: list[Supply] = field(default_factory=list)
    spent: dict[frozenset[str], float] = field(default_factory=dict)


@dataclass(frozen=True)
class Cut:
    """What happens without a link. `stores_last_s`: how long its ends serve their demand from stored keys.

    `is_age_limited`: nodes refuse the stored keys as too old before they are used up.
    """

    link: LinkSection
    lost: list[Supply]
    rerouted: list[Supply]
    stores_last_s: float | None
    is_age_limited: bool = False


def capacities(plan: NetworkPlan) -> list[Capacity]:
    """Every link with its key rate."""
    found = []
    for link in plan.links:
        device = plan.device(link.device)
        loss = link.db if link.db is not None else device.loss_db(link.km)
        ideal = device.performance(link.km, loss, link.repeaters)
        uptime = link.hours_per_day / 24
        planned, no_margin = (
            uptime * compute_rate(device, link.km, loss + margin, link.repeaters, link.hours_per_day)
            for margin in (link.margin_db, 0.0)
        )
        found.append(Capacity(link, loss, planned, ideal.qber, no_margin, uptime * ideal.secret_bps))
    return found


def demands(plan: NetworkPlan, layout: ClusterLayout | None = None) -> list[Demand]:
    """What the cluster and the consumers need. Default `layout`: a node per site, and all links between them."""
    found = []
    if (cluster := plan.cluster) is not None:
        direct = tuple(link.sites for link in plan.links if set(link.sites) <= set(cluster.sites))
        layout = layout or ClusterLayout(dict.fromkeys(cluster.sites, 1), direct, cluster.allow_relays)
        for pair in _list_cluster_pairs(layout):
            here, there = (layout.nodes[site] for site in pair)
            keys = cluster.root_epochs_per_day * max(here, there) + cluster.link_keys_per_day * here * there
            over = None if layout.relays_anywhere else layout.links
            found.append(Demand(pair, "cluster", keys * plan.key_bits / DAY_S, over, is_cluster=True))
        for pair, per_minute in layout.encryptors:
            # A key takes one QKD key for each node of the slave's site, and is never passed on by a third site.
            keys = per_minute * max(layout.nodes.get(site, 0) for site in pair)
            own = tuple(route for route in layout.links if {route[0], route[-1]} == set(pair))
            found.append(Demand(pair, "encryptors", keys * plan.key_bits / 60, own))
    for consumer in plan.consumers:
        bps = consumer.number * consumer.keys_per_minute * plan.key_bits / 60
        found.append(Demand(consumer.sites, consumer.name, bps))
    return found


def _list_cluster_pairs(layout: ClusterLayout) -> list[Pair]:
    """Returns the pairs of sites between which the cluster needs keys.

    These are the ends of each link. If the links leave some sites unconnected, pairs are added until the root can
    reach every site.
    """
    network: nx.Graph[str] = nx.Graph()
    network.add_nodes_from(layout.nodes)
    pairs = []
    for pair in ((route[0], route[-1]) for route in layout.links):
        if not network.has_edge(*pair):
            network.add_edge(*pair)
            pairs.append(pair)
    for pair in pairwise(layout.nodes):
        if not nx.has_path(network, *pair):
            network.add_edge(*pair)
            pairs.append(pair)
    return pairs


def distribute(links: Iterable[Capacity], wanted: Iterable[Demand]) -> Distribution:
    """Finds a route for every demand."""
    usable: dict[frozenset[str], float] = {}
    for one in links:
        if one.low_bps > 0:
            usable[one.sites] = usable.get(one.sites, 0.0) + one.low_bps
    result = Distribution(spent=dict.fromkeys(usable, 0.0))
    for demand in sorted(wanted, key=lambda one: -one.bps):
        free = {sites: rate - result.spent[sites] for sites, rate in usable.items()}
        route = _shortest({sites for sites, left in free.items() if left >= demand.bps}, demand)
        enough = bool(route)
        # Without room anywhere, the demand shares the shortest route with others.
        route = route or _shortest(set(usable), demand)
        for hop in pairwise(route):
            result.spent[frozenset(hop)] += demand.bps
        result.supplies.append(Supply(demand, route, enough))
    return result


def cuts(links: list[Capacity], wanted: list[Demand], whole: Distribution, plan: NetworkPlan) -> list[Cut]:
    """What each link's failure would cost."""
    routes = {id(one.demand): one for one in whole.supplies}
    found = []
    for cut in links:
        rest = distribute([one for one in links if one is not cut], wanted)
        changed = [one for one in rest.supplies if one.route != routes[id(one.demand)].route]
        worse = [one for one in rest.supplies if _worse(one, routes[id(one.demand)])]
        rerouted = [one for one in changed if one not in worse]
        found.append(Cut(cut.link, worse, rerouted, *_measure_stock(cut, whole, plan)))
    return found


def _measure_stock(cut: Capacity, whole: Distribution, plan: NetworkPlan) -> tuple[float | None, bool]:
    """Returns how long the keys stored at a cut link last at least, and whether their age is the limit.

    The time is None if nobody uses the link.
    """
    if not (spent := whole.spent.get(cut.sites, 0.0)):
        return None, False
    used_up_s = cut.link.stored_keys * plan.key_bits / spent
    routes = (one.route for one in whole.supplies if one.demand.is_cluster)
    if plan.cluster is None or not any(cut.sites in map(frozenset, pairwise(route)) for route in routes):
        return used_up_s, False
    # Before the cut, each used key was replaced. So the stock has enough young keys until the newest is too old.
    limit_s = plan.cluster.max_stock_age_ms / 1000
    return (used_up_s, False) if used_up_s <= limit_s else (limit_s, True)


def _worse(now: Supply, before: Supply) -> bool:
    return (before.enough and not now.enough) or (bool(before.route) and not now.route)


def _shortest(usable: set[frozenset[str]], demand: Demand) -> Route:
    allowed = sorted(tuple(sorted(sites)) for sites in usable) if demand.over is None else demand.over
    steps: dict[Pair, Route] = {}
    for route in sorted(allowed, key=len):
        if usable.issuperset(map(frozenset, pairwise(route))):
            steps.setdefault((route[0], route[-1]), route)
            steps.setdefault((route[-1], route[0]), route[::-1])
    network: nx.Graph[str] = nx.Graph(list(steps))
    if not set(demand.sites) <= set(network) or not nx.has_path(network, *demand.sites):
        return ()
    path = nx.shortest_path(network, *demand.sites)
    return (path[0], *(site for step in pairwise(path) for site in steps[step][1:]))
