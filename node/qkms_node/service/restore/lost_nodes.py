"""Revokes what the lost nodes held, because their disks would otherwise open the restored cluster. Pure.

Every node's certificate and every node's CA ends, except those of the new nodes. The restored state may not know
them all: a node may have joined later, or got another CA, and a drill leaves CAs that no ledger has seen. So this
also reads the other states in the backup folder, and the intermediates in this node's `tls.ca`.

A revoked CA spares the certificates in the inventory, with which the services go on. If the inventory may lack
some of those, nothing tells them from forgeries, and the operator must choose.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

from msgspec.structs import replace

from qkms.findings import join_with_and
from qkms_node.access.ca_files import KnownCas
from qkms_node.ledger.certificates.inventory import may_omit
from qkms_node.ledger.certificates.matching import (
    any_covers,
    find_revoked_issuer,
    is_well_formed,
    key_of,
    node_principal,
    read_node_id,
)
from qkms_node.ledger.certificates.records import (
    CertificateId,
    CertificateRecord,
    RevocationRecord,
    Selector,
    Source,
)
from qkms_node.ledger.certificates.revocations import add_revocation, select_unknown
from qkms_node.ledger.state import State
from qkms_node.service.restore.replay.findings import Finding, Findings
from qkms_node.service.restore.successors import Deployment

LOST_NODE = "lost before a restore"
"""The reason of the revocations that each restore makes by itself."""


@dataclass(frozen=True)
class NewCluster:
    """The cluster that is restored into.

    Attributes:
        in_use: The certificates of its members, and that of the caller.
        since_ms: When `init` wrote its folders, if it was told to expect a restore.
    """

    deployment: Deployment
    cas: KnownCas
    in_use: Sequence[CertificateId]
    since_ms: int | None
    now_ms: int


@dataclass
class LostNodes:
    """What the states of a backup folder know about the lost nodes.

    Attributes:
        holders: The node of each CA, by the hash of its key.
        unknown_signers: The nodes that signed without reporting a CA, as before 0.13.0 or with the root's key.
        renewals: The certificates that nodes have renewed, by fingerprint.
    """

    ids: set[str] = field(default_factory=set)
    holders: dict[str, str] = field(default_factory=dict)
    unknown_signers: set[str] = field(default_factory=set)
    renewals: dict[str, CertificateRecord] = field(default_factory=dict)

    def note(self, state: State, *, is_verified: bool) -> None:
        """Learns from a state. One that nobody has signed may add to what ends, but not to what is spared."""
        self.ids.update(state.members, state.former_members)
        former = ((node_id, each.settings) for node_id, each in state.former_members.items())
        for node_id, settings in (*state.member_settings.items(), *former):
            cas = settings.cas if settings else ()
            self.holders |= {each: node_id for each in cas if is_well_formed(Selector(issuer=each))}
        signers = (each for each in state.member_settings.items() if "signing" in each[1].duties)
        self.unknown_signers.update(node_id for node_id, settings in signers if not settings.ca_key)
        if is_verified:
            self.renewals |= {
                key: each for key, each in state.certificates.items() if each.source is Source.RENEWED
            }

    def revoke_certificates(self, backup: State, new: NewCluster, findings: Findings) -> None:
        """Revokes the certificates that are older than the new nodes', under the id of any lost or new node."""
        own = {read_node_id(each.principal): each for each in new.in_use}
        members = new.deployment.members
        for node_id in sorted({*self.ids, *members, *(each.node for each in new.cas.intermediates)}):
            # A member that has not reported its certificate may have reused an old folder.
            default_ms = new.since_ms or (0 if node_id in members else new.now_ms)
            before_ms = own[node_id].first_issue_ms if node_id in own else default_ms
            if before_ms <= 0:
                continue
            selector = Selector(principal=node_principal(node_id), issued_before_ms=before_ms)
            add_revocation(backup, RevocationRecord(selector, LOST_NODE, "cluster", new.now_ms))
            if node_id in backup.members and (
                node_id not in own or own[node_id].fingerprint not in backup.certificates
            ):
                text = "the lost node's certificates are revoked"
                findings.applied.append(Finding(f"nodes/{node_id}", text, new.now_ms))

    def revoke_cas(
        self, backup: State, new: NewCluster, findings: Findings, *, is_recent: bool, choice: bool | None
    ) -> str:
        """Revokes the CAs that no new node has. Returns why the operator must choose first, or nothing.

        Args:
            is_recent: Whether the states that were noted know the renewals up to the loss.
            choice: Whether the operator wants them revoked even if that may lock somebody out.
        """
        named = [each for each in new.cas.intermediates if each.expire_ms > new.now_ms]
        holders = {each.key_hash: each.node for each in named} | self.holders
        self._add_renewals(backup, set(holders))
        for node_id in sorted(self.unknown_signers - set(holders.values())):
            text = "the backup does not name the lost node's CA; revoke it (docs/operate/certificates.md)"
            findings.unapplied.append(Finding(f"nodes/{node_id}", text, new.now_ms))
        kept = {ca_key for settings in new.deployment.settings.values() for ca_key in settings.cas[-1:]}
        lost = {key: holders[key] for key in holders if key not in kept and not find_revoked_issuer(backup, [key])}
        doubts = {key: _explain_doubt(backup, new, key, lost[key], is_recent=is_recent) for key in lost}
        for ca_key, node_id in sorted(lost.items(), key=lambda each: each[::-1]):
            if doubts[ca_key] and not choice:
                text = f"revoke the lost node's CA once all services have called: `{_COMMAND.format(ca_key)}`"
                findings.unapplied.append(Finding(f"nodes/{node_id}", text, new.now_ms))
                continue
            selector = select_unknown(backup, ca_key)
            add_revocation(backup, RevocationRecord(selector, LOST_NODE, "cluster", new.now_ms))
            text = f"the lost node's CA {ca_key} is revoked, except for the certificates that the backup knows"
            findings.applied.append(Finding(f"nodes/{node_id}", text, new.now_ms))
        doubtful = sorted({lost[key] for key in lost if doubts[key]})
        if not doubtful or choice is not None:
            return ""
        why = join_with_and(sorted(set(doubts.values()) - {""}))
        return _CHOOSE.format(nodes=join_with_and(doubtful), why=why)

    def _add_renewals(self, backup: State, node_cas: set[str]) -> None:
        """Adds later renewals to the inventory, so that services keep their present certificates.

        A lineage that appeared later under a node's CA stays out, because a thief renews its forgeries too.
        """
        for fingerprint, known in self.renewals.items():
            is_honest = known.known_ms <= backup.time_ms or node_cas.isdisjoint(known.first_issuers)
            if is_honest and fingerprint not in backup.certificates:
                backup.certificates[fingerprint] = replace(known, in_use_ms=0)


_COMMAND = "qkms cert revoke --issuer {} --keep-known"
_CHOOSE = (
    "the CAs of the lost {nodes} can issue an operator's certificate, but revoking them may lock somebody out, "
    "because {why}. Add --revoke-lost-cas, and give a new certificate to whoever is refused. If those nodes' "
    "disks and folders are safe, you can add --keep-lost-cas instead, and revoke them once services have called"
)


def _explain_doubt(backup: State, new: NewCluster, ca_key: str, node_id: str, *, is_recent: bool) -> str:
    """Says why revoking a CA may lock somebody out; empty if it cannot."""
    trusted = {ca.key_hash for ca in new.cas.cluster}
    chains = [each.id.issuers for each in backup.certificates.values()]
    if chains and ca_key not in trusted and all(map(trusted.isdisjoint, chains)):
        return ""  # This cluster has another root, as in a drill, and refuses the old certificates anyway.
    selector = select_unknown(backup, ca_key)
    if users := [each.principal for each in new.in_use if any_covers(backup, {key_of(selector): selector}, each)]:
        return f"{users[0]} has a certificate from one"
    if node_id in new.deployment.members and node_id not in new.deployment.settings:
        return f"the new {node_id} has not reported which CA it has"
    if may_omit(backup):
        return "the inventory of certificates is full"
    return "" if is_recent else "the backup may lack the certificates that services have renewed last"
