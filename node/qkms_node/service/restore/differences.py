"""Reports how the new cluster differs from the one that made the backup. Pure.

A restore brings back the ledger, but the members and their node.toml come from the operator. The nodes of both
clusters have recorded their settings in their ledgers, so the comparison works however the new nodes were set up.

A witness may have recorded anything. Its record is validated here, concerns no node but a witness, and never
supplies a setting that all nodes share.
"""

import tomllib
from collections.abc import Iterator, Mapping
from dataclasses import asdict, replace

from msgspec import structs

from qkms.v1 import cluster_pb2 as pb
from qkms_node.config.differences import Difference, compare_settings
from qkms_node.config.inheritance import APPROVALS, SHARED
from qkms_node.config.node import Config
from qkms_node.config.recorded import rebuild
from qkms_node.config.relocation import Move, relocate
from qkms_node.config.sections import Member
from qkms_node.ledger.members.records import MemberRecord, SettingsRecord
from qkms_node.service.restore.layout import compare_members, compare_sites
from qkms_node.service.restore.successors import Deployment, find_successors

_ANY_REST = '[raft]\nlisten = "[::]:0"\n[rpc]\nlisten = "[::]:0"'
"""Stands in for the second part of both records, if either lacks it."""
_NO_APPROVERS = Difference(
    "access",
    ("the lost cluster had access.approvers; without them, one operator's certificate gets every key",),
    True,
)


def report_differences(report: pb.RestoreReport, lost: Deployment, new: Deployment) -> None:
    """Adds the differences, those that may weaken a protection first, and warns about what cannot be compared."""
    if not lost.members:
        report.warnings.append("the backup names no members, so check the new nodes and their settings yourself")
        return
    successors = find_successors(lost, new, lambda old, node: _count(_compare_node(lost, old, new, node, {})))
    found: dict[Difference, list[str]] = {}
    for node, difference in _compare_nodes(lost, new, successors):
        found.setdefault(difference, []).append(node)
    found |= {difference: [] for difference in compare_sites(lost, new, successors)}
    for node, difference in compare_members(lost, new, successors):
        found.setdefault(difference, []).append(node)
    for difference in sorted(found, key=lambda each: (not each.may_weaken, bool(each.commands), each.name)):
        report.differences.add(nodes=found[difference], **asdict(difference))
    if found:  # older clients show only this
        names = ", ".join(dict.fromkeys(each.name for each in report.differences))
        effect = ", which may weaken its protection" if report.differences[0].may_weaken else ""
        report.warnings.append(f"this cluster differs from the backup's{effect}: {names}")
        report.warnings.extend(_list_guesses(lost, new, successors))
    report.warnings.extend(_list_gaps(lost, "the backup"))
    report.warnings.extend(_list_gaps(new, "this cluster"))


def _list_guesses(lost: Deployment, new: Deployment, successors: Mapping[str, str]) -> Iterator[str]:
    """Warns of each node that is advised to take a lost node's site and KME, although it may stand elsewhere."""
    for old, node in successors.items():
        site = lost.topology.site_of[old]
        is_same = old == node or lost.members[old].raft_address == new.members[node].raft_address
        if not is_same and lost.topology.knows_site(old) and site != new.topology.site_of[node]:
            yield (
                f"the report guesses that {node} replaces {old} of the site {site}; if {node} stands elsewhere, "
                "give it the site and the KME of that place instead"
            )


def _compare_nodes(
    lost: Deployment, new: Deployment, successors: Mapping[str, str]
) -> Iterator[tuple[str, Difference]]:
    sae_ids = {lost.members[old].sae_id: new.members[node].sae_id for old, node in successors.items()}
    had_approvers = any(APPROVALS in each.duties for n, each in lost.settings.items() if not lost.is_witness(n))
    for node in sorted(new.members):
        # An additional node is compared with the lost node that it resembles most.
        models = [old for old in successors if successors[old] == node] or [
            old for old in sorted(lost.settings) if lost.is_witness(old) == new.is_witness(node)
        ]
        found = min((_compare_node(lost, old, new, node, sae_ids) for old in models), key=_count, default=[])
        lacks_approvers = had_approvers and node in new.settings and APPROVALS not in new.settings[node].duties
        if lacks_approvers and not new.is_witness(node) and all(each.name != "access" for each in found):
            found.append(_NO_APPROVERS)
        yield from ((node, each) for each in found)
    for old in sorted(lost.members.keys() - successors.keys() - set(lost.topology.witnesses)):
        yield from ((old, each) for each in _list_own_settings(lost, old, successors))


def _list_own_settings(lost: Deployment, old: str, successors: Mapping[str, str]) -> Iterator[Difference]:
    """Yields what distinguished a node without a successor from the most similar node that has one."""
    candidates = []
    for other in successors:
        if not lost.is_witness(other) and (pair := _read_pair(lost.settings.get(other), lost.settings.get(old))):
            move = Move(_as_member(lost.members[other]), _as_member(lost.members[old]), {})
            candidates.append(list(compare_settings(pair[1], relocate(*pair, move))))
    text = "this lost node had settings of its own; give them to it if you add it again"
    for each in min(candidates, key=_count, default=[]):
        if each.toml:
            yield replace(each, changes=(text,), may_weaken=False)


def _compare_node(
    lost: Deployment, old: str, new: Deployment, node: str, sae_ids: Mapping[str, str]
) -> list[Difference]:
    pair = _read_pair(lost.settings.get(old), new.settings.get(node))
    if pair is None:
        return []
    before, present = pair
    if present.root.policy == str(lost.topology.root_policy):  # that one was in effect, whatever the file said
        before = structs.replace(before, root=structs.replace(before.root, policy=present.root.policy))
    renames_kmes = old != node or new.topology.declaration.links is not None
    move = Move(_as_member(lost.members[old]), _as_member(new.members[node]), sae_ids, renames_kmes)
    found = list(compare_settings(relocate(before, present, move), present))
    if not lost.is_witness(old):
        return found
    pairs = (_read_pair(lost.settings.get(each), new.settings[node]) for each in lost.topology.custodians)
    trusted = next((each[0] for each in pairs if each), present)
    vetted = structs.replace(
        trusted,
        raft=structs.replace(trusted.raft, listen=present.raft.listen, dial=present.raft.dial),
        audit=structs.replace(trusted.audit, archive_dir=before.audit.archive_dir),
        root=present.root,  # a witness has no root
    )
    shared = {each.name for each in found if each.name in SHARED}
    advised = [each for each in compare_settings(relocate(vetted, present, move), present) if each.name in shared]
    return advised + [each for each in found if each.name not in shared]


def _read_pair(one: SettingsRecord | None, other: SettingsRecord | None) -> tuple[Config, Config] | None:
    """Returns both configurations as far as both are known, or None if either is unknown or unreadable."""
    if one is None or other is None:
        return None
    rests = (one.rest, other.rest) if one.rest and other.rest else (_ANY_REST, _ANY_REST)
    try:
        return (
            rebuild(tomllib.loads(one.inherited), tomllib.loads(rests[0])),
            rebuild(tomllib.loads(other.inherited), tomllib.loads(rests[1])),
        )
    except ValueError, RecursionError:
        return None


def _list_gaps(cluster: Deployment, subject: str) -> Iterator[str]:
    records = {node: cluster.settings.get(node) for node in sorted(cluster.members)}
    unknown = [node for node, each in records.items() if _read_pair(each, each) is None]
    partial = [node for node, each in records.items() if each and not each.rest and node not in unknown]
    if unknown:
        yield f"{subject} has no usable record of the settings of {', '.join(unknown)}; check node.toml yourself"
    if partial:
        sections = ", ".join(f"[{name}]" for name in sorted(SHARED))
        yield (
            f"{subject} does not record {sections} and rpc.listen of {', '.join(partial)}, because a node ran "
            "0.8.0 or earlier, or the settings exceed 48 KiB; check them yourself, above all the access rules"
        )


def _count(differences: list[Difference]) -> int:
    return sum(len(each.changes) for each in differences)


def _as_member(record: MemberRecord) -> Member:
    return Member(
        id=record.node_id, raft_address=record.raft_address, rpc_address=record.rpc_address, sae_id=record.sae_id
    )
