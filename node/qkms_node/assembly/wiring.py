"""Creates a node's replica from its configuration."""

from collections.abc import Callable

from msgspec.structs import replace

from qkms.tls import Chain
from qkms_node.access.revocations import explain_peer_refusal, is_members_own
from qkms_node.assembly.links import make_links, uses_qkd
from qkms_node.config.fields import ConfigError
from qkms_node.config.node import Config
from qkms_node.consensus.engine import Limits, LinkEncryption, SyncObjReplica, Timing, Tls
from qkms_node.consensus.model.replica import Replica, StateMachine
from qkms_node.consensus.model.settings import MIB
from qkms_node.ledger.state import State
from qkms_node.pki.csr import node_uri
from qkms_node.service.cluster.member_file import load_members
from qkms_node.service.cluster.members import Members
from qkms_node.service.cluster.site_file import load_sites
from qkms_node.service.cluster.witness_reports import is_own_report
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.qkd.exemptions import find_exempt_peers
from qkms_node.service.qkd.link_keys import LinkKeySource
from qkms_node.service.qkd.links import Links
from qkms_node.service.qkd.monitoring.monitor import LinkMonitor

BOOTSTRAP_DELAY_S = 2 * Timing.reconnect_max_s
"""Each member of a running cluster dials a missing one twice in this time."""


def make_replica_factory(config: Config, links: Links) -> Callable[[StateMachine], Replica]:
    """Returns a function that creates this node's PySyncObj replica; call it on the node's event loop."""
    raft = config.raft

    def make(machine: StateMachine) -> Replica:
        members = Members(config, load_members(config), load_sites(config))
        # Until a rebuilt node has caught up, its links are those of its configuration.
        unlinked = Members(config).find_unlinked(State())

        def open_demanded(peer: str) -> Links | None:
            return _open_undeclared_link(config, peer) if peer in replica.exempt | unlinked else None

        def explain_refusal(peer: str, chain: Chain) -> str:
            assert isinstance(machine, LedgerStore)
            return explain_peer_refusal(machine.view, chain, node_uri(config.tls.trust_domain, peer))

        def is_known(peer: str, chain: Chain) -> bool:
            assert isinstance(machine, LedgerStore)
            return is_members_own(machine.view, chain, peer)

        def is_report(witness: str, command: bytes) -> bool:
            assert isinstance(machine, LedgerStore)
            with machine.view() as state:
                return is_own_report(state, config.tls.trust_domain, witness, command)

        replica: SyncObjReplica = SyncObjReplica(
            node_id=config.node.id,
            members={m.id: m.raft_address for m in config.cluster.members},
            listen=raft.listen,
            tls=Tls(
                config.tls.ca,
                config.tls.certificate,
                config.tls.private_key,
                config.tls.trust_domain,
                raft.require_hybrid,
                explain_refusal,
                is_known,
            ),
            data_dir=config.node.data_dir / "raft",
            state_machine=machine,
            cluster_id=config.cluster.id,
            timing=Timing(
                election_timeout_min_s=raft.election_timeout_min_ms / 1000,
                election_timeout_max_s=raft.election_timeout_max_ms / 1000,
                heartbeat_s=raft.heartbeat_ms / 1000,
                leader_fallback_s=raft.leader_fallback_ms / 1000,
                bootstrap_delay_s=BOOTSTRAP_DELAY_S,
            ),
            joining=config.cluster.joining,
            remembered={m.id: m.raft_address for m in members.remembered},
            witnesses=members.remembered_witnesses,
            is_report=is_report,
            dial=raft.dial,
            limits=Limits(snapshot_after_entries=raft.snapshot_after_entries, keep_entries=raft.keep_entries),
            keys=LinkKeySource(links, open_demanded) if uses_qkd(config) and raft.link_keys != "off" else None,
            encryption=LinkEncryption(
                required=raft.link_keys == "require_qkd" and not config.me.witness,
                rekey_s=raft.link_rekey_ms / 1000,
                rekey_bytes=raft.link_rekey_mib * MIB,
            ),
        )
        replica.exempt_from_link_keys(find_exempt_peers(config, members, State()))
        return replica

    return make


def _open_undeclared_link(config: Config, peer: str) -> Links | None:
    """Opens a link to `peer` through any of this node's KMEs; None if the peer is unknown or there is no KME.

    The link is separate from the node's own links. It carries no root, and its alarms are only logged.
    """
    try:
        saes = {member.id: member.sae_id for member in (*config.cluster.members, *load_members(config))}
    except ConfigError:
        return None
    if config.qkd is None or peer not in saes:
        return None
    links = make_links(replace(config, qkd=replace(config.qkd, prefetch=None)))
    links.monitor = LinkMonitor.plain(config.qkd.max_qber)  # the history file belongs to the node's links
    links.follow(config.me.sae_id, {peer: saes[peer]})
    return links
