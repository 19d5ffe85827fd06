"""Judges each site by itself, and names the connections whose loss holds a node back. Pure.

Clients may be bound to their site, so keys that are served somewhere are not served everywhere.
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from datetime import timedelta

from qkms.findings import CATALOGUE
from qkms_client.types import NodeStatus
from qkms_client.verdict.checks import describe_duration
from qkms_client.verdict.findings import Finding, build_finding
from qkms_client.verdict.members import (
    Condition,
    Responses,
    Survey,
    compute_time_left,
    has_quorum,
    is_superseded,
    list_slow_disks,
)
from qkms_client.verdict.rejoining import LinkReports, explain_no_keys, requires_qkd

_OF_CONNECTIONS = ("no-quorum", "site-not-served", "connection-broken", "node-lagging", "may-not-vote")
_REPAIR_LINK = (
    "First repair the QKD link, its KMEs or its QBER gauge, because raft.link_keys is require_qkd, and the nodes "
    "cannot connect without its keys. The cause is shown by qkms links "
    "(docs/operate/troubleshooting.md#a-node-that-requires-qkd-keys-stays-disconnected)"
)


def list_unserved_sites(found: Survey) -> list[str]:
    """Returns the sites that have joined nodes but serve no keys now, provided that some other site does."""
    holders = [member for member in found.members if not member.witness]
    if not all(member.site for member in holders) or not any(member.serves for member in holders):
        return []
    joined = {member.site for member in holders if member.condition is not Condition.NOT_JOINED}
    return sorted(joined - {member.site for member in holders if member.serves})


def describe_encryptor_keys(responses: Responses) -> str:
    """Says how many keys for encryptors in two sites were fresh; empty if no node has such encryptors."""
    counts = [each.encryptor_keys for each in responses.values() if isinstance(each, NodeStatus)]
    total = sum(map(Counter, counts), Counter[str]())
    text = f"{total['fresh']:,} fresh, {total['fallback']:,} under the root alone, {total['refused']:,} refused"
    text += ", since the nodes started"
    for result, what in (
        ("mismatch", "could not be collected, because the KMEs delivered different keys"),
        ("failed", "could not be collected at the node that was asked"),
        ("lost", "could not be collected at any node"),
    ):
        if total[result]:
            text += f"; {total[result]:,} {what}"
    return text if any(counts) else ""


def check_sites(found: Survey) -> Iterator[Finding]:
    """Yields a finding for each site that serves no keys because its running nodes are cut off from the quorum.

    Nodes that are down, sealed or without the root have findings of their own.
    """
    for site in list_unserved_sites(found):
        lagging = [each.id for each in found.members if each.site == site and each.condition is Condition.LAGGING]
        if statuses := [found.statuses[node] for node in lagging if node in found.statuses]:
            left = max(map(compute_time_left, statuses))
            effect = f"stops serving keys in {describe_duration(left)}" if left > timedelta() else "serves no keys"
            message = f"site {site} has lost the quorum and {effect}, except those with a longer max_staleness"
            advice = CATALOGUE["disk-slow"].advice if list_slow_disks(found).issuperset(lagging) else ""
            yield build_finding("site-not-served", message, advice, (site,))


def check_connections(found: Survey) -> Iterator[Finding]:
    """Yields a finding for each running member that has lost the quorum because it cannot reach another."""
    views = {node: status for node, status in found.statuses.items() if not is_superseded(status)}
    reached = {
        node: {member.id for member in status.members if member.connected and not member.silent} | {node}
        for node, status in views.items()
    }
    running = set[str]().union(*reached.values()) & {member.id for member in found.members}
    behind = {node for node, status in views.items() if not has_quorum(status)}
    behind |= {member.id for member in found.members if member.condition is Condition.DOWN} & running
    behind -= list_slow_disks(found)
    broken = {tuple(sorted((node, peer))) for node in views for peer in running - reached[node]}
    for node, status in views.items():  # A refused release has its own finding, and is no fault of the network.
        broken -= {
            tuple(sorted((node, each.subject))) for each in status.findings if each.code == "release-too-old"
        }
    places = {member.id: f"{member.id} ({member.site})" if member.site else member.id for member in found.members}
    for one, other in sorted(pair for pair in broken if not behind.isdisjoint(pair)):
        if one in places and other in places:
            message = f"{places[one]} and {places[other]} both run, but have no Raft connection"
            yield build_finding("connection-broken", message, subjects=(one, other))


def may_wait_for_keys(responses: Responses) -> bool:
    """Whether a node requires QKD keys and a connection is missing, so that `blame_link` needs the links."""
    statuses = [each for each in responses.values() if isinstance(each, NodeStatus)]
    is_broken = any(peer.silent or not peer.connected for each in statuses for peer in each.members)
    return is_broken and any(map(requires_qkd, statuses))


def blame_link(finding: Finding, found: Survey, links: LinkReports) -> Finding:
    """Advises the repair of the QKD link, if the finding is about nodes that wait for its keys to connect.

    While a member gives no status, there may be a second cause, so the finding's own advice follows.
    """
    if finding.name not in _OF_CONNECTIONS:
        return finding
    waiting = set()
    for node, status in found.statuses.items():
        for peer in status.members:
            is_cut_off = peer.id in found.statuses and (peer.silent or not peer.connected)
            lacks_keys = is_cut_off and explain_no_keys(links, node, peer.id)
            if lacks_keys and (requires_qkd(status) or requires_qkd(found.statuses[peer.id])):
                waiting |= {node, peer.id}
    waiting |= {member.site for member in found.members if member.id in waiting}
    if not waiting or (finding.name != "no-quorum" and not waiting.issuperset(finding.subjects)):
        return finding
    rest = f". {finding.advice}" if len(found.statuses) < len(found.members) else ""
    return replace(finding, advice=_REPAIR_LINK + rest)
