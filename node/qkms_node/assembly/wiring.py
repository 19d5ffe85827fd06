"""Creates a node's replica and links from its configuration."""

from collections.abc import Callable

from qkms_node.config.node import Config
from qkms_node.config.qkd import KmeSection, QkdSection
from qkms_node.config.sections import TlsSection
from qkms_node.consensus.engine import Limits, LinkEncryption, SyncObjReplica, Timing, Tls
from qkms_node.consensus.model.replica import Replica, StateMachine
from qkms_node.consensus.model.settings import MIB
from qkms_node.pki.tls_files import stamp
from qkms_node.service.cluster.member_file import load_members
from qkms_node.service.qkd.link_keys import LinkKeySource
from qkms_node.service.qkd.links import KEY_BITS, Links
from qkms_node.service.qkd.monitoring.findings import Thresholds
from qkms_node.service.qkd.monitoring.monitor import LinkMonitor
from qkms_node.service.qkd.prefetch_key import FOLDER as PREFETCH_FOLDER
from qkms_qkd.admission import AdmissionRules
from qkms_qkd.http.tls import TlsFiles
from qkms_qkd.links.factory import LinkOpener, LinkSource, Prefetching
from qkms_qkd.prefetch.link import Watermarks
from qkms_qkd.prefetch.store import PrefetchStore

BOOTSTRAP_DELAY_S = 2 * Timing.reconnect_max_s
"""Each member of a running cluster dials a missing one twice in this time."""


def make_replica_factory(config: Config, links: Links) -> Callable[[StateMachine], Replica]:
    """Returns a function that creates this node's PySyncObj replica; call it on the node's event loop."""
    raft = config.raft

    def make(machine: StateMachine) -> Replica:
        return SyncObjReplica(
            node_id=config.node.id,
            members={m.id: m.raft_address for m in config.cluster.members},
            listen=raft.listen,
            tls=Tls(
                config.tls.ca,
                config.tls.certificate,
                config.tls.private_key,
                config.tls.trust_domain,
                raft.require_hybrid,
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
            remembered={m.id: m.raft_address for m in load_members(config)},
            dial=raft.dial,
            limits=Limits(snapshot_after_entries=raft.snapshot_after_entries, keep_entries=raft.keep_entries),
            keys=LinkKeySource(links) if _uses_qkd(config) and raft.link_keys != "off" else None,
            encryption=LinkEncryption(
                required=raft.link_keys == "require_qkd",
                rekey_s=raft.link_rekey_ms / 1000,
                rekey_bytes=raft.link_rekey_mib * MIB,
            ),
        )

    return make


def make_links(config: Config) -> Links:
    """Creates the links to the peers through this site's KMEs or key files; none without [qkd]."""
    qkd = config.qkd
    if qkd is None or not _uses_qkd(config):
        return Links.none()
    sources = [link_source(config.tls, qkd, kme) for kme in qkd.sources]
    preferred = sources[0].kme_id
    prefetching = _prefetching(config, qkd)
    rules = AdmissionRules(max_qber=qkd.max_qber, allow_relays=qkd.allow_relays)
    monitor = LinkMonitor(Thresholds(qkd.alarms, qkd.max_qber, qkd.min_store), config.node.data_dir, preferred)
    return Links(
        preferred,
        {},
        rules,
        qkd.poll_ms / 1000,
        LinkOpener(sources, qkd.retry_ms / 1000, prefetching).open,
        lambda: [stamp(source.tls) for source in sources],
        monitor,
        prefetching.store if prefetching is not None else None,
    )


def link_source(own: TlsSection, qkd: QkdSection, kme: KmeSection) -> LinkSource:
    """Returns the settings for links through a KME. `own`: files used where the KME has none of its own."""
    by_default = None if kme.ca else f"spiffe://{own.trust_domain}/kme/{kme.kme_id}"
    return LinkSource(
        protocol=kme.protocol,
        kme_id=kme.kme_id,
        location=kme.kme_url or str(kme.folder),
        tls=TlsFiles(kme.ca or own.ca, kme.certificate or own.certificate, kme.private_key or own.private_key),
        timeout_s=qkd.timeout_ms / 1000,
        kme_identity=kme.kme_identity or by_default,
        priority=kme.priority,
        old_ciphers=kme.old_ciphers,
        require_hybrid=kme.require_hybrid,
        take_turns=kme.ca is not None if kme.take_turns is None else kme.take_turns,
        peer_ids=kme.peer_ids,
    )


def _prefetching(config: Config, qkd: QkdSection) -> Prefetching | None:
    section = qkd.prefetch
    if section is None:
        return None
    marks = Watermarks(section.low, section.high, section.max_age_ms / 1000, qkd.min_store, KEY_BITS)
    return Prefetching(PrefetchStore(config.node.data_dir / PREFETCH_FOLDER), marks)


def _uses_qkd(config: Config) -> bool:
    return config.qkd is not None and config.root.policy != "pqc_only"
