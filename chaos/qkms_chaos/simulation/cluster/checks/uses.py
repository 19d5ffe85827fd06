"""Judges each result and each error of a use of a key: some revision that the call may see must explain it.

The rules of keys are written here independently of `qkms_node.ledger`.
"""

from dataclasses import dataclass, replace
from math import inf
from typing import Literal

from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.truth import Facts
from qkms_client import Consistency, QkmsError
from qkms_client.transport.failures.retry import Verdict, verdict
from qkms_client.types import Header, Level
from qkms_node.ledger.keys.records import VersionState

Action = Literal["encrypt", "decrypt", "export", "get", "change", "watch"]

_CLOSED = {
    VersionState.PRE_ACTIVATION: "VERSION_STAGED",
    VersionState.SUSPENDED: "VERSION_DISABLED",
    VersionState.COMPROMISED: "VERSION_COMPROMISED",
    VersionState.DESTROY_SCHEDULED: "VERSION_DESTROYED",
    VersionState.DESTROYED: "VERSION_DESTROYED",
}
_SLACK_S = 0.002
"""Nodes count staleness in whole milliseconds."""


@dataclass(frozen=True)
class Use:
    """A call on a key. Version 0 is the primary one. `seen` is the client's revision when the call began."""

    client: str
    action: Action
    key: str
    version: int
    consistency: Consistency | None
    start: float
    seen: int

    @property
    def least_revision(self) -> int:
        """The oldest revision that may answer the call."""
        return self.seen if self.consistency is None else self.consistency.revision

    def __str__(self) -> str:
        level = self.consistency.level.name if self.consistency else f"revision {self.seen} seen"
        return (
            f"{self.client} {self.action} keys/{self.key} version {self.version} at {self.start:.3f} s ({level})"
        )


def list_refusals(facts: Facts, use: Use) -> set[str]:
    """Returns the codes with which this revision may refuse the use; none if it allows it."""
    codes = set() if facts.has_roles and use.key not in facts.denied else {"PERMISSION_DENIED"}
    key = facts.keys.get(use.key)
    if use.action in ("change", "watch"):
        return codes
    if key is None or use.action == "get":
        return codes if key else codes | {"KEY_NOT_FOUND"}
    if key.disabled:
        codes.add("KEY_DISABLED")
    version = facts.versions.get((use.key, use.version or key.primary))
    if version is None:
        return codes | {"VERSION_LOST" if use.version < facts.first_version else "VERSION_NOT_FOUND"}
    excused = (
        version.state is VersionState.COMPROMISED and key.allow_compromised_decrypt and use.action != "encrypt"
    )
    return codes | {_CLOSED[version.state]} if version.state in _CLOSED and not excused else codes


def judge_result(cluster: Cluster, use: Use, version: int, header: Header | None) -> None:
    """Reports a breach unless some revision that the call may see explains its result.

    Args:
        version: The version that was used, or reported as primary.
        header: The response's header, or None if the result comes from a lease.
    """
    bound_s = _find_bound_s(cluster, use)
    for facts in cluster.truth.list_since(use.start - bound_s - _SLACK_S):
        if header is not None and not _may_report(facts, use, header):
            continue
        key = facts.keys.get(use.key)
        if not list_refusals(facts, use) and (use.version or not version or (key and key.primary == version)):
            if facts.until < use.start:
                cluster.runtime.reach("a lease outlives its revision" if header is None else "a stale node serves")
            return
    source = "a lease" if header is None else f"{header.node_id} at revision {header.revision}"
    cluster.runtime.breach(
        "staleness-bound",
        f"{use}: {source} served version {version}, which no revision within {bound_s:g} s of the call allows",
    )


def judge_error(cluster: Cluster, use: Use, error: QkmsError) -> bool:
    """Checks an error, and returns whether it is final.

    An error that asks for a retry is a breach only at a node of a healthy majority (`Cluster.must_serve`).
    """
    if verdict(error) is not Verdict.REFUSED:
        if use.start >= cluster.must_serve.get(use.client.removeprefix("app@"), inf):
            cluster.runtime.breach("majority-serves", f"{use}: {error}")
        return False
    if error.reason == "CIPHERTEXT_REJECTED" and (use.key, use.version) in cluster.truth.contested:
        return True
    least = use.least_revision
    bound_s = cluster.plan.max_staleness_ms / 1000
    if error.reason == "KEY_NOT_FOUND" and use.consistency is not None:  # the node cannot know the key's own bound
        bound_s = min(bound_s, _find_bound_s(cluster, replace(use, action="get")))
    elif error.reason != "PERMISSION_DENIED":
        bound_s = min(bound_s, _find_bound_s(cluster, use))
    elif use.consistency is not None:  # a node denies a call before it waits for the level that the caller names
        least = 0
    recent = cluster.truth.list_since(use.start - bound_s - _SLACK_S)
    if not any(facts.revision >= least and error.reason in list_refusals(facts, use) for facts in recent):
        cluster.runtime.breach("errors-are-true", f"{use}: {error.endpoint} refused it with {error}")
    return True


def _may_report(facts: Facts, use: Use, header: Header) -> bool:
    if use.action == "change":  # authorized on the ledger of the node, which may lag behind the client
        return facts.revision <= header.revision
    if use.action == "export":  # the ledger may advance while the material is wrapped
        return use.least_revision <= facts.revision <= header.revision
    return use.least_revision <= facts.revision == header.revision


def _find_bound_s(cluster: Cluster, use: Use) -> float:
    level = use.consistency.level if use.consistency else None
    if use.action == "change":
        return cluster.plan.max_staleness_ms / 1000
    if level is Level.LINEARIZABLE:
        return 0.0
    key = cluster.truth.latest.keys.get(use.key)
    own_s = key.max_staleness_ms / 1000 if key and use.action != "get" else float("inf")
    asked = use.consistency.max_staleness if use.consistency else None
    return own_s if asked is None else min(own_s, asked.total_seconds())
