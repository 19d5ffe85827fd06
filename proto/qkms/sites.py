"""Predicts what a layout of sites and links gives: the root's grade, and the effect of each single failure. Pure.

It follows the rules of the nodes (docs/internals/decisions/sites.md). Writes need a majority of the voters and
witnesses. A root needs the confirmation of a majority of the voters, in two sites if there are two. A QKD root
also needs a route of links to every site with voters, on which running nodes pass it on.
"""

from collections.abc import Collection, Iterator, Sequence, Set
from dataclasses import dataclass, replace
from typing import Literal

Policy = Literal["require_qkd", "prefer_qkd", "pqc_only"]
Grade = Literal["QKD_PQC", "PQC"]
Keys = Literal["usable", "until_stale", "unusable"]

_KEYS = {"usable": "usable", "until_stale": "until max_staleness", "unusable": "unusable"}
_ROTATION = {"QKD_PQC": "works", "PQC": "works, grade PQC", None: "waits"}


@dataclass(frozen=True)
class Site:
    """A site and its nodes. `voters` and `learners` hold roots; `witnesses` only vote."""

    id: str
    voters: Sequence[str] = ()
    learners: Sequence[str] = ()
    witnesses: Sequence[str] = ()

    @property
    def nodes(self) -> tuple[str, ...]:
        """All nodes."""
        return (*self.voters, *self.learners, *self.witnesses)


@dataclass(frozen=True)
class Link:
    """A link that nodes may use. `through`: the sites of its trusted relays, in order, where they are known."""

    sites: tuple[str, str]
    through: Sequence[str] = ()

    @property
    def route(self) -> tuple[str, ...]:
        """The sites from one end to the other."""
        return (self.sites[0], *self.through, self.sites[1])


@dataclass(frozen=True)
class Failure:
    """The effect of one failure. A site fails together with its KMEs, and a node fails alone.

    Attributes:
        writes: Whether writes go on.
        keys: Whether keys are served. With `until_stale`, the nodes have no quorum, and serve each key only for
            its `max_staleness`.
        rotation: The grade that a new root would get, or None if it has to wait.
    """

    kind: Literal["node", "site", "link"]
    name: str
    writes: bool
    keys: Keys
    rotation: Grade | None


@dataclass(frozen=True)
class Analysis:
    """The predicted behaviour of a layout.

    Attributes:
        grade: The root's grade while everything works, or None if there would never be a new root.
        reached: The largest group of sites with nodes that QKD links connect.
        unreachable: The other sites whose nodes need the root.
    """

    policy: Policy
    grade: Grade | None
    reached: tuple[str, ...]
    unreachable: tuple[str, ...]
    failures: tuple[Failure, ...]


def analyse(
    sites: Sequence[Site], links: Sequence[Link], policy: Policy = "require_qkd", *, has_qkd_root: bool = False
) -> Analysis:
    """Analyses a layout. Sites that only links name have no nodes.

    `has_qkd_root`: the cluster has such a root now, which require_qkd never replaces by one without QKD.
    """
    holding = [site for site in sites if site.voters or site.learners]
    group = max(
        (_reach(site.id, {each.id for each in holding}, links) for site in holding),
        key=lambda names: sum(len(site.voters) for site in holding if site.id in names),
        default=set(),
    )
    grade = _predict_grade(sites, links, policy, set())
    failures = tuple(_list_failures(sites, links, policy))
    if has_qkd_root and (policy, grade) == ("require_qkd", "PQC"):
        grade = None
        failures = tuple(replace(each, rotation=None) for each in failures)
    return Analysis(
        policy,
        grade,
        tuple(site.id for site in holding if site.id in group),
        tuple(site.id for site in holding if site.id not in group),
        failures,
    )


def count_tolerated(groups: Collection[Set[str]], voters: Set[str], voting: Set[str], serving: Set[str]) -> int:
    """Returns how many of these disjoint groups of nodes may fail, in the worst case, while writes and keys work.

    Args:
        voters: All voters, including witnesses.
        voting: The voters that vote now.
        serving: The nodes that serve keys now.
    """
    down = set(voters - voting)
    for_writes = 0
    for group in sorted(groups, key=lambda group: len(group & voting), reverse=True):
        down |= group
        if not _is_majority(voters, down):
            break
        for_writes += 1
    return max(0, min(for_writes, sum(bool(group & serving) for group in groups) - 1))


def describe_grade(analysis: Analysis) -> str:
    """Says which grade the root gets, and why."""
    reached = ", ".join(analysis.reached)
    unreachable = ", ".join(analysis.unreachable)
    gap = f"no route of QKD links leads from {reached} to {unreachable}"
    if not reached:
        return "There is no root: no node can hold one."
    if analysis.policy == "pqc_only":
        return "The root has grade PQC: the policy is pqc_only."
    if analysis.grade is None and not unreachable:
        return "There is no new root under require_qkd: all voters are in one site, so the QKD root stays."
    if analysis.grade is None:
        return f"There is no root under require_qkd: {gap}."
    if analysis.grade == "QKD_PQC":
        rest = f" Learners go without it: {gap}." if unreachable else ""
        return f"The root has grade QKD_PQC: QKD links join {reached}.{rest}"
    if unreachable:
        return f"The root has grade PQC: {gap}."
    return "The root has grade PQC: the voters that hold it are in one site, so it need not cross a QKD link."


def format_analysis(analysis: Analysis) -> str:
    """Returns the grade and, if there is a root, a table of the failures."""
    if analysis.grade is None:
        return describe_grade(analysis)
    rows = [("if this fails", "writes", "keys", "root rotation")]
    rows += [
        (f"{one.kind} {one.name}", "go on" if one.writes else "stop", _KEYS[one.keys], _ROTATION[one.rotation])
        for one in analysis.failures
    ]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    table = ["  ".join(map(str.ljust, row, widths, strict=False)).rstrip() for row in rows]
    return "\n".join((describe_grade(analysis), "", *table))


def _list_failures(sites: Sequence[Site], links: Sequence[Link], policy: Policy) -> Iterator[Failure]:
    def assess(down: set[str], working: Sequence[Link]) -> tuple[bool, Keys, Grade | None]:
        writes = _has_quorum(sites, down)
        serving = {node for site in sites for node in (*site.voters, *site.learners)} - down
        keys: Keys = "unusable" if not serving else "usable" if writes else "until_stale"
        return writes, keys, _predict_grade(sites, working, policy, down)

    for site in sites:
        for node in site.nodes:
            yield Failure("node", node, *assess({node}, links))
    for site in sites:
        rest = [link for link in links if site.id not in link.route]
        if site.nodes or len(rest) < len(links):
            yield Failure("site", site.id, *assess(set(site.nodes), rest))
    for i, cut in enumerate(links):
        rest = [link for j, link in enumerate(links) if j != i and not _shares_fibre(link, cut)]
        yield Failure("link", " - ".join(cut.route), *assess(set(), rest))


def _shares_fibre(one: Link, other: Link) -> bool:
    """Whether two links use the same fibre on some hop.

    Two links without relays have fibres of their own, even between the same sites.
    """
    hops, other_hops = (
        {frozenset(link.route[i : i + 2]) for i in range(len(link.route) - 1)} for link in (one, other)
    )
    return bool((one.through or other.through) and hops & other_hops)


def _has_quorum(sites: Sequence[Site], down: set[str]) -> bool:
    return _is_majority({node for site in sites for node in (*site.voters, *site.witnesses)}, down)


def _is_majority(nodes: Set[str], down: set[str]) -> bool:
    return len(nodes - down) > len(nodes) // 2


def _predict_grade(sites: Sequence[Site], links: Sequence[Link], policy: Policy, down: set[str]) -> Grade | None:
    """The grade of a root that is seeded while these nodes are down; None if none can become active."""
    needing = {site.id for site in sites if site.voters}
    confirming = [site.id for site in sites if set(site.voters) - down]
    voters = {node for site in sites for node in site.voters}
    if not (_has_quorum(sites, down) and _is_majority(voters, down)) or len(confirming) < min(2, len(needing)):
        return None
    if policy == "pqc_only" or len(needing) == 1:
        return "PQC"
    passing = {site.id for site in sites if {*site.voters, *site.learners} - down}
    # Any of these sites may have the leader.
    if all(needing <= _reach(site, passing, links, needing) for site in confirming):
        return "QKD_PQC"
    return "PQC" if policy == "prefer_qkd" else None


def _reach(start: str, passing: set[str], links: Sequence[Link], waiting: set[str] | None = None) -> set[str]:
    """Returns the sites that a root reaches from `start`.

    The sites in `passing` receive it and pass it on. Those in `waiting` receive it without a running node, and do
    not pass it on.
    """
    reached = {start}
    pending = [start]
    for here in pending:
        for there in (end for link in links if here in link.sites for end in link.sites if end not in reached):
            if there in passing:
                pending.append(there)
            if there in passing or there in (waiting or ()):
                reached.add(there)
    return reached
