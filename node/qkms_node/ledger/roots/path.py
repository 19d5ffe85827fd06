"""The path of a QKD root: records its hops, and decides its grade and whether it may become active.

docs/internals/decisions/sites.md has the rule and its argument.
"""

from collections.abc import Iterable

from msgspec import UNSET
from msgspec.structs import replace

from qkms_node.keys.grade import Grade
from qkms_node.ledger.roots.records import QBER_UNREPORTED, EnvelopeRecord, HopRecord, LinkEnds, RootRecord
from qkms_node.ledger.sites.records import RootPolicy
from qkms_node.ledger.sites.topology import Topology
from qkms_node.ledger.state import Refusal


def check_grade(epoch: int, grade: Grade, topology: Topology, *, has_qkd_root: bool) -> None:
    """Refuses a new epoch whose grade does not fit the topology.

    If all custodians are in one site, the root crosses no QKD link, so its grade must be PQC. Where the root
    policy requires QKD, that grade is refused if they are in several sites, or if it would replace a QKD root.
    """
    spans_sites = topology.count_sites(topology.custodians) > 1
    if not spans_sites and grade is not Grade.PQC:
        raise Refusal(
            "EPOCH_CONFLICT", f"all voters are in one site now, so epoch {epoch} gets no QKD; seed again"
        )
    if (spans_sites or has_qkd_root) and grade is Grade.PQC and topology.root_policy is RootPolicy.REQUIRE_QKD:
        raise Refusal("SHARE_BELOW_GRADE", f"root epoch {epoch} has no QKD, which the root policy requires")


def add_envelopes(root: RootRecord, envelopes: Iterable[EnvelopeRecord], topology: Topology) -> RootRecord:
    """Returns the root with a hop for each envelope added to its path. A root of grade PQC stays as it is.

    Refuses an envelope whose key has the same KME at both ends, unless the operator has declared the link. Such a
    key never left that KME, so it is no QKD key.
    """
    if root.grade is Grade.PQC:
        return root
    for envelope in envelopes:
        sender = envelope.leader_id
        receiver = envelope.node_id
        ends = envelope.ends or LinkEnds("", "")
        declared = bool(topology.find_declared_links(sender, receiver))
        if ends.source_kme and ends.source_kme == ends.target_kme and not declared:
            raise Refusal(
                "SHARE_BELOW_GRADE",
                f"the key of the envelope for {receiver} has KME {ends.source_kme} at both ends: it is no QKD key",
            )
        hop = replace(
            _begin_hop(sender, receiver, topology, declared),
            qkd_key_id=envelope.qkd_key_id,
            ends=ends,
            qber=None if envelope.qber == QBER_UNREPORTED else envelope.qber,
            relays=tuple(relay for relay in envelope.relays if relay not in ends.declared_relays),
        )
        root = _add(root, hop)
    return root


def add_direct_hop(root: RootRecord, sender: str, receiver: str, topology: Topology) -> RootRecord:
    """Records a hop whose envelope bypasses the ledger."""
    declared = topology.is_placed(sender) and topology.is_placed(receiver)
    return _add(root, _begin_hop(sender, receiver, topology, declared))


def drop_path(root: RootRecord) -> RootRecord:
    """Returns the record without its path, for an epoch that has ended or was restored from another cluster."""
    return replace(root, path=UNSET)


def explain_split(root: RootRecord, topology: Topology) -> str:
    """Names a hop without QKD between two members that are now in different sites; empty if there is none."""
    for hop in root.path or ():
        if not hop.qkd_key_id and topology.count_sites((hop.sender, hop.receiver)) > 1:
            nodes = f"from {hop.sender} to {hop.receiver}"
            return f"root epoch {root.epoch} passed without QKD {nodes}, which are now in different sites"
    return ""


def explain_too_few_sites(root: RootRecord, topology: Topology) -> str:
    """Why the sites that hold a staged root do not suffice to activate it; empty if they do."""
    needed = 2 if root.grade is not Grade.PQC else min(2, topology.count_sites(root.voters))
    if topology.count_sites(node for node in root.confirmed if node in root.voters) < needed:
        return explain_split(root, topology) or f"root epoch {root.epoch} is not held in two sites yet"
    return explain_split(root, topology)


def _begin_hop(sender: str, receiver: str, topology: Topology, declared: bool) -> HopRecord:
    return HopRecord(
        sender, receiver, topology.site_of.get(sender, ""), topology.site_of.get(receiver, ""), declared
    )


def _add(root: RootRecord, hop: HopRecord) -> RootRecord:
    """Appends a hop to the path, in place of an earlier one of the same kind between the same sender and receiver.

    The kinds are hops with and without QKD. So the path does not grow if a node keeps losing the root.
    """
    kept = (
        old
        for old in root.path or ()
        if (old.sender, old.receiver, bool(old.qkd_key_id)) != (hop.sender, hop.receiver, bool(hop.qkd_key_id))
    )
    return replace(root, path=(*kept, hop))
