"""Attaches this node to the topology: opens the links that it names, and records what their KMEs tell."""

import hashlib
from collections.abc import Iterator
from typing import get_args

import structlog
from msgspec.structs import replace

from qkms.findings import Report, name_link, report_all, report_link
from qkms.fs.redaction import redact
from qkms.sentences import Text, add_cause, add_setting
from qkms_node.config.node import Config
from qkms_node.config.qkd import KmeSection, RootSection
from qkms_node.ledger.commands import BootstrapTopology, ReportAttachment
from qkms_node.ledger.sites.records import AttachmentRecord, OnExhaustion, RootPolicy
from qkms_node.ledger.sites.topology import Topology, has_sites
from qkms_node.ledger.state import State
from qkms_node.service.cluster.members import Members
from qkms_node.service.ledger.proposer import Proposer
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.qkd.link_policy import LinkTerms, identify_kme, list_kme_ids
from qkms_node.service.qkd.links import Links

log = structlog.get_logger(__name__)

MAX_IDENTITIES = 32
"""The most identities that are kept for one KME. A KME may have an id for each link, and nodes see its new
certificate at different times."""


class Attachment:
    """This node's place in the topology."""

    def __init__(
        self, config: Config, members: Members, store: LedgerStore, links: Links, proposer: Proposer
    ) -> None:
        self._node_id = config.node.id
        self._settings = config.root
        self._configured = RootPolicy[config.root.policy.upper()]
        uses_kmes = config.qkd is not None and self._configured is not RootPolicy.PQC_ONLY
        self._sources = config.qkd.sources if config.qkd and uses_kmes else ()
        self._kmes = {kme.kme_id: _digest_address(kme.kme_id, kme) for kme in self._sources}
        self._allow_shared_kme = config.qkd is not None and config.qkd.allow_shared_kme
        self._raft_needs_keys = config.raft.link_keys == "require_qkd"
        self._members = members
        self._store = store
        self._links = links
        self._proposer = proposer

    @property
    def addresses(self) -> tuple[str, ...]:
        """The digests of this node's KMEs, as in its attachment."""
        return tuple(sorted(self._kmes.values()))

    def get_policy(self, state: State) -> RootPolicy:
        """The root policy in effect: the cluster's, or this node's until the ledger has one."""
        return self._members.topology(state).root_policy or self._configured

    def get_settings(self, state: State) -> RootSection:
        """[root] as it applies whichever node leads: the cluster's policy, and the strictest of the voters."""
        topology = self._members.topology(state)
        voters = [topology.attachments[n] for n in topology.custodians if n in topology.attachments]
        if not voters:
            return self._settings
        return replace(
            self._settings,
            policy=str(self.get_policy(state)),
            on_exhaustion=max((voter.on_exhaustion for voter in voters), key=get_args(OnExhaustion).index),
            rotation_period_ms=min(filter(None, (voter.rotation_period_ms for voter in voters)), default=0),
        )

    def follow(self) -> None:
        """Opens a link to each peer to which there may be one, and closes the others."""
        with self._store.view() as state:
            topology = self._members.topology(state)
            peers = self._members.peers(state)
            if self.get_policy(state) is RootPolicy.PQC_ONLY and not self._raft_needs_keys:
                peers = {}
            # A running cluster without sites could not declare a link whose KMEs look alike.
            is_strict = has_sites(state) or not state.active_epoch
            local_sae = self._members.sae_id(state)
        terms = {peer: found for peer in peers if (found := self._find_terms(topology, peer, is_strict))}
        self._links.follow(local_sae, {peer: peers[peer].sae_id for peer in terms}, terms)

    async def record(self) -> None:
        """Records the topology of the configuration, if the ledger has none, and this node's attachment."""
        with self._store.view() as state:
            if not has_sites(state) or self._node_id not in state.members:
                return
            # The leader refuses a witness's topology as soon as another node has recorded one.
            declaration = None if self._members.is_witness(state) else self._members.unrecorded_declaration(state)
            known = state.attachments.get(self._node_id)
            attachment = self._describe(known, state)
        if declaration is not None:
            outcome = await self._proposer.execute(BootstrapTopology(declaration))
            log.info("topology.recorded", sites=sorted(declaration.sites), note=outcome.note)
        if attachment != known:
            await self._proposer.execute(ReportAttachment(attachment))
            log.info("node.attached", kmes=attachment.kmes, linked=sorted(attachment.links))

    def list_warnings(self) -> list[Report]:
        """Where the configurations of the nodes and the topology disagree."""
        with self._store.view() as state:
            topology = self._members.topology(state)
            unfit = self._members.explain_unfit_declaration(state)
            is_witness = self._members.is_witness(state)
            is_recorded = has_sites(state) and self._node_id in state.members
        found: list[str] = []
        if unfit:
            found.append(add_cause("the sites in [cluster] are ignored", unfit, "declare them with qkms sites"))
        if is_recorded and is_witness and self._node_id not in topology.witnesses:
            found.append(
                "this node is configured as a witness, but was not added as one, so the cluster expects it to "
                "hold the root. If it should be a witness, remove it, and add it again as one. Change its "
                "node.toml only if it should hold the root"
            )
        reports = report_all("sites-differ", *found)
        if is_recorded and not is_witness:
            reports += report_all("root-policy", *self._compare_policies(topology))
            reports += report_all("sites-differ", *self._find_missing_kmes(topology))
        if not self._allow_shared_kme:
            reports += self._list_shared_kmes()
        return reports

    def _list_shared_kmes(self) -> Iterator[Report]:
        for peer in sorted(self._links.peers):
            if self._links.list_shared_kmes(peer):
                text = "one KME answers at both ends, so its keys cross no QKD link, and are not used for the root"
                yield report_link("shared-kme", name_link(self._node_id, peer), text)

    def _find_terms(self, topology: Topology, peer: str, is_strict: bool) -> LinkTerms | None:
        if not topology.may_have_link(self._node_id, peer):
            return None
        attachment = topology.attachments.get(peer)
        peer_kmes = (attachment.all_identities if attachment else frozenset()) if is_strict else None
        if topology.declaration.links is None:
            others = (each for node, each in topology.attachments.items() if not topology.share_site(node, peer))
            other_kmes = frozenset(identity for each in others for identity in each.all_identities)
            return LinkTerms(None, peer_kmes, topology.is_joined_by_detour(self._node_id, peer), other_kmes)
        links = topology.find_declared_links(self._node_id, peer)
        declared = {kme: link.relays for kme, link in links.items() if kme in self._kmes}
        is_allowed = self._allow_shared_kme
        same_url = self._list_at_own_urls(attachment) if attachment else frozenset()
        return LinkTerms(declared, peer_kmes, allow_shared_kme=is_allowed, same_url=same_url) if declared else None

    def _list_at_own_urls(self, peer: AttachmentRecord) -> frozenset[str]:
        """Returns the KME identities that a peer has seen at the URLs of this node's KMEs.

        The peer may have other names for those KMEs in its configuration.
        """
        addresses = (_digest_address(name, kme) for name in peer.kmes for kme in self._sources)
        return frozenset(identity for address in addresses for identity in peer.identities.get(address, ()))

    def _describe(self, known: AttachmentRecord | None, state: State) -> AttachmentRecord:
        """Returns this node's attachment: the `known` record, together with what the KMEs report now.

        Earlier reports are kept, so that the outage of a KME changes nothing. But a node that is given another KME
        may have moved, so nothing carries over from the old KME to the new one.
        """
        seen: dict[str, set[str]] = {address: set() for address in self.addresses}
        links = {peer: kme for peer, kme in (known.links if known else {}).items() if kme in self._kmes}
        for peer in sorted(self._links.peers & state.members.keys()):
            for kme, status in self._links.list_answers(peer).items():
                if identity := identify_kme(status):
                    seen[self._kmes[kme]].add(identity)
                if status.source_kme != status.target_kme:
                    links.setdefault(peer, kme)
        return AttachmentRecord(
            node_id=self._node_id,
            root_policy=self._configured,
            kmes=tuple(self._kmes),
            identities={
                at: _merge_identities(known.identities.get(at, ()) if known else (), seen[at]) for at in seen
            },
            links=dict(sorted(links.items())),
            on_exhaustion=self._settings.on_exhaustion,
            rotation_period_ms=self._settings.rotation_period_ms,
        )

    def _compare_policies(self, topology: Topology) -> Iterator[str]:
        policy = topology.root_policy
        configured = topology.configured_policies
        if policy is None or policy is self._configured:
            return
        if topology.declaration.root_policy is None:
            source = ", ".join(node for node, own in configured.items() if own is policy)
            problem = (
                f"this node has {self._configured}, but the cluster follows {policy}, which is set on {source}"
            )
            step = "configure all nodes alike, or set one policy for all (qkms root policy)"
            yield add_setting("root.policy", Text(problem, step))
        elif self._configured is RootPolicy.PQC_ONLY:
            yield add_setting("root.policy", f"with pqc_only this node uses no KME, but the cluster has {policy}")

    def _find_missing_kmes(self, topology: Topology) -> Iterator[str]:
        site = topology.site_of[self._node_id]
        attachments = [topology.attachments.get(node) for node in topology.sites[site]]
        if topology.root_policy is RootPolicy.PQC_ONLY or None in attachments:
            return
        present = {kme for attachment in attachments if attachment for kme in attachment.kmes}
        for link in topology.declaration.links or ():
            if site in link.sites and (kme := link.kmes[link.sites.index(site)]) not in present:
                yield (
                    f"the link {' - '.join(link.sites)} needs KME {kme}, which no node in {site} has, so that "
                    "KME supplies no keys. Add it to [qkd], or correct the link with `qkms sites link` or "
                    "`qkms sites unlink --kme`"
                )


def _digest_address(name: str, kme: KmeSection) -> str:
    return hashlib.sha256(f"{name} {redact(kme.kme_url or '')}".encode()).hexdigest()[:16]


def _merge_identities(known: tuple[str, ...], seen: set[str]) -> tuple[str, ...]:
    """Adds the identities that a KME shows now. If it shows none of its former ids, it is another KME."""
    if seen and not list_kme_ids(known) & list_kme_ids(seen):
        known = ()
    return (
        known
        if seen <= set(known)
        else (*(old for old in known if old not in seen), *sorted(seen))[-MAX_IDENTITIES:]
    )
