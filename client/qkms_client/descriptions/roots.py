"""Describes a root epoch for people: its path, and whether each fact is measured, declared or unknown. Pure."""

from collections.abc import Sequence

from qkms.plurals import pluralise
from qkms.sentences import Text, add_cause, list_clauses
from qkms_client.types import EpochState, Grade, NodeStatus, RootEpoch, RootHop

COLUMNS = ("from", "to", "under", "site", "link", "relays", "QBER")
LEGEND = "measured: a KME reported it; declared: an operator stated it (qkms sites)"
RECOVERY_COPY = (
    "encrypted to the recovery key, under ML-KEM-768 and X25519 alone, at every site and witness: "
    "QKD does not protect that copy"
)


def name_epochs(epochs: Sequence[int]) -> str:
    """Returns "root epoch 2", "root epochs 2, 3" or "no root epoch"."""
    return f"{pluralise(len(epochs), 'root epoch')} {', '.join(map(str, epochs))}" if epochs else "no root epoch"


def describe_attempt(status: NodeStatus) -> str:
    """Says why no epoch is active; empty if one is."""
    attempt = status.root
    if attempt is None:
        return "no root epoch is active yet"
    if attempt.state is EpochState.ACTIVE:
        return ""
    outcome = "waits for confirmations" if attempt.state is EpochState.STAGED else "failed"
    last = f"the last attempt, epoch {attempt.epoch}, {outcome}"
    last = add_cause(last, attempt.reason) if attempt.reason else last
    return Text("no root epoch is active", *list_clauses(last), message=f"no root epoch is active; {last}")


def describe_path(root: RootEpoch) -> str:
    """Introduces the hops of an epoch, or says why it has none."""
    if root.grade is Grade.PQC:
        why = f" It fell back: {root.fallback}" if root.fallback else ""
        return f"Epoch {root.epoch} has no QKD path: it reaches each node under ML-KEM-768 and X25519 alone.{why}"
    if not root.path:
        return (
            f"Epoch {root.epoch} has no recorded path: it was seeded before the cluster had sites, or restored. "
            "Once all members are upgraded, qkms root rotate seeds one that has."
        )
    unrecorded = sorted({*root.confirmed_by} - {root.seeded_by, *(hop.receiver for hop in root.path)})
    gap = f" (its way to {', '.join(unrecorded)} is not recorded)" if unrecorded else ""
    return f"Epoch {root.epoch} was seeded by {root.seeded_by} and took this path{gap}:"


def describe_recovery_copy(status: NodeStatus) -> str:
    """Says that QKD does not protect a copy of the active root, for recovery or in a backup; empty if it does."""
    root = status.active_root
    exposure = status.exposure
    if root is None or (exposure is not None and exposure.epoch < root.epoch):
        return ""
    if root.wrapped_for_recovery:
        return f"The ledger also holds this root {RECOVERY_COPY}."
    if exposure is None or root.grade is Grade.PQC:
        return ""
    return "A backup or an earlier recovery key has this root under ML-KEM-768 and X25519 alone; see qkms status."


def describe_exposed_keys(status: NodeStatus) -> list[str]:
    """Lists the keys whose current versions were under an exposed root."""
    exposure = status.exposure
    if exposure is None or not exposure.key_count:
        is_searching = any(each.code == "keys-exposure-unknown" for each in status.findings)
        return (
            [f"{status.node_id} still searches for exposed keys; ask again in a moment."] if is_searching else []
        )
    lines = [f"Rotate these keys, which were exposed with the roots up to epoch {exposure.epoch}:"]
    lines += [f"  keys/{key_id}" for key_id in exposure.key_ids]
    if rest := exposure.key_count - len(exposure.key_ids):
        lines.append(f"  {rest} that are not listed: 1,000 are shown at a time, and only those that you may get")
    return lines


def describe_hop(hop: RootHop) -> tuple[str, ...]:
    """A row for COLUMNS. Link, relays and QBER are empty within a site."""
    if not hop.qkd_key_id:
        site = f"{hop.sender_site} ({'declared' if hop.declared else 'measured: same KME'})"
        return hop.sender, hop.receiver, "PQC", site, "", "", ""
    source = hop.source_kme_id
    target = hop.target_kme_id
    measured = bool(source and target)
    basis = "declared" if hop.declared else "measured" if measured and source != target else "unknown"
    if measured:
        link = f"{source} > {target} (measured{', declared' if hop.declared else ''})"
    else:
        link = "declared" if hop.declared else "unknown"
    qber = "unknown" if hop.qber is None else f"{hop.qber:.2%} (measured)"
    sites = f"{hop.sender_site} > {hop.receiver_site} ({basis})"
    return hop.sender, hop.receiver, "QKD+PQC", sites, link, _describe_relays(hop), qber


def _describe_relays(hop: RootHop) -> str:
    """A KME that names no relay may have none, or keep quiet about them."""
    named = [f"{relay} (measured)" for relay in hop.relays]
    named += [f"{relay} (declared)" for relay in hop.declared_relays]
    return ", ".join(named) or ("none (declared)" if hop.declared else "unknown")
