"""Reads the nodes' logs for internal errors, and for the rare states that a run has reached."""

from collections.abc import Mapping
from typing import Any

from qkms_chaos.checking.logs import INTERNAL_ERRORS
from qkms_chaos.simulation.cluster.checks.witnesses import WitnessChecks
from qkms_chaos.simulation.cluster.cluster import Cluster

RARE_EVENTS = {
    "consensus.snapshot_installed": "a node installs a snapshot",
    "consensus.disk_went_back": "a reverted disk is detected",
    "consensus.torn_tail_cut": "a journal has a torn tail",
    "consensus.clock_wrong": "a wrong clock is detected",
    "root.aborted": "a root epoch is aborted",
    "root.fallback": "the root falls back to PQC",
    "root.share_rejected": "a root envelope is rejected",
    "root.shared_anew": "a root is sent again",
    "root.destroyed": "a root epoch is destroyed",
    "audit.resumed": "the audit resumes after a failure",
    "key.rotated": "a key rotates by itself",
}


def watch_logs(cluster: Cluster) -> None:
    """Checks the nodes' logs for breaches of the invariants `no-crash` and `witness-only-votes`."""
    witnesses = WitnessChecks(cluster)

    def read(name: str, _: str, fields: Mapping[str, Any]) -> None:
        event = fields["event"]
        host = cluster.hosts.get(name)
        witnesses.read_log(name, fields)
        if event == "consensus.leading" and name in cluster.plan.topology.witnesses:
            cluster.runtime.reach("a witness leads")
        elif event in RARE_EVENTS:
            cluster.runtime.reach(RARE_EVENTS[event])
        elif event in INTERNAL_ERRORS and not (host and host.met_full_disk and "OSError" in fields.values()):
            cluster.runtime.breach("no-crash", f"{name} logged {dict(fields)}")

    cluster.runtime.on_log = read
