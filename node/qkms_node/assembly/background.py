"""Runs a node's background work: membership, certificates, root epochs, rewrapping, rotation, audit anchors."""

import time
from collections.abc import Coroutine
from datetime import timedelta
from typing import Any

from qkms_node.assembly.foundation import Foundation, now_ms
from qkms_node.assembly.signers import NodeSigners
from qkms_node.config.node import Config
from qkms_node.pki.ca import SigningCa
from qkms_node.service.audit.anchoring import Audit
from qkms_node.service.background_loop import lasting
from qkms_node.service.cluster.certificates import Certificates
from qkms_node.service.cluster.enrolment import Enrolment
from qkms_node.service.cluster.maintenance import Upkeep
from qkms_node.service.cluster.reconciler import Membership
from qkms_node.service.keys.evidence import Witness
from qkms_node.service.keys.key_material import Materials
from qkms_node.service.keys.rotation import Rotator
from qkms_node.service.keys.version_factory import VersionFactory
from qkms_node.service.keys.versions import Versions
from qkms_node.service.qkd.monitoring.reporting import AlarmReporter
from qkms_node.service.qkd.prefetch_key import PrefetchUnlocking
from qkms_node.service.root_epochs.pruning import EpochPruner
from qkms_node.service.root_epochs.recovery import Recovery
from qkms_node.service.root_epochs.redistribution import Redistribution
from qkms_node.service.root_epochs.rewrapper import Rewrapper
from qkms_node.service.root_epochs.seeder import Seeder
from qkms_node.service.root_epochs.voter import Voter
from qkms_node.telemetry.state import CacheState, RootPolicyState


class Background:
    """The parts that run by themselves. Some of them are also used to answer calls."""

    def __init__(self, base: Foundation) -> None:
        config, store, roots, links = base.config, base.store, base.roots, base.links
        replica, proposer, freshness = base.replica, base.proposer, base.freshness
        self._base = base
        self.membership = Membership(config, base.members, replica, store, proposer)
        signers = NodeSigners(config, base.members, replica, store)
        self.enrolment = Enrolment(
            config, base.members, make_ca(config), signers, store, proposer, freshness, now_ms
        )
        self.certificates = Certificates(config, self.enrolment.renew_own)
        self.voter = Voter(config, store, roots, links, proposer, time.monotonic)
        retry_s = config.root.retry_ms / 1000
        redistribution = Redistribution(
            *(config.cluster.id, config.node.id, store, roots, links, proposer), retry_s, time.monotonic
        )
        seeder = Seeder(config, store, roots, links, redistribution, proposer, now_ms)
        base.metrics.collect_from(RootPolicyState(config.root.policy, seeder.is_below_policy))
        self.recovery = Recovery(config, base.guard, store, roots, proposer, redistribution)
        self.versions = Versions(store, roots, freshness)
        base.metrics.collect_from(CacheState(self.versions.cache_use))
        self._factory = VersionFactory(store, roots, base.work)
        self.materials = Materials(store, roots, self._factory, proposer, freshness)
        self._rotator = Rotator(replica, store, self.materials, proposer, now_ms)
        self.audit = Audit(
            config, base.guard, store, roots, proposer, freshness, base.calls, base.spool, base.work
        )
        self.upkeep = Upkeep(
            replica,
            store,
            roots,
            self.voter,
            seeder,
            redistribution,
            self.recovery,
            Rewrapper(store, roots, proposer, now_ms),
            proposer,
            self.versions,
            now_ms,
            base.members,
            self.membership,
            links,
            Witness(config.node.id, store, roots, self.materials, proposer),
            AlarmReporter(config.node.id, links.monitor, store, proposer, time.monotonic),
            EpochPruner(store, proposer),
            base.versions,
        )
        prefetched = links.prefetched
        self._unlocking = (
            PrefetchUnlocking(prefetched, config.node.data_dir, roots) if prefetched is not None else None
        )
        roots.on_seal = self._wipe_keys

    def loops(self) -> dict[str, Coroutine[Any, Any, None]]:
        """Returns the loops to run until the node stops, by name."""
        loops = {
            "links": self._base.links.watch,
            "upkeep": self.upkeep.run,
            "rotation": self._rotator.run,
            "audit": self.audit.run,
            "certificates": self.certificates.run,
        }
        if self._unlocking is not None:
            loops["prefetch"] = self._unlocking.run
        return {name: lasting(name, loop) for name, loop in loops.items()}

    def _wipe_keys(self) -> None:
        if self._unlocking is not None:
            self._unlocking.lock()
        self.versions.wipe()
        self._factory.wipe()
        self._base.work.wipe()


def make_ca(config: Config) -> SigningCa | None:
    """Opens the CA at a node that can sign. Raises CaUnusable."""
    ca = config.ca
    if ca is None:
        return None
    return SigningCa(config.tls.ca, ca.key_file, ca.passphrase_file, timedelta(seconds=ca.leaf_lifetime_s))
