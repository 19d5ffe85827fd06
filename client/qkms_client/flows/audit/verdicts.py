"""Judges the nodes' verdicts on their audit logs together, for `qkms audit verify` and the console."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import datetime

from qkms.audit import CANNOT_BE_READ
from qkms_client.flows.audit.missing import describe_gap, intersect
from qkms_client.types.access import AuditGap, AuditVerdict

Warn = Callable[[str], object]


def is_unread(verdict: AuditVerdict) -> bool:
    """Whether a node could not read a file, so that the verdict shows no damage."""
    return verdict.problem.startswith(CANNOT_BE_READ)


def compare_gaps(verdicts: list[tuple[str, AuditVerdict]], warn: Warn, *, has_all: bool) -> list[AuditGap]:
    """Returns the mutations that are lost without an explanation, and warns of the nodes' other gaps."""
    known = [verdict.missing for _, verdict in verdicts if verdict.missing is not None]
    common = intersect(known)
    lost = [gap for gap in common if not gap.expired]
    for node, verdict in verdicts:
        for gap in verdict.missing or ():
            if not gap.expired and all((gap.first, gap.last) != (each.first, each.last) for each in common):
                warn(f"{node} lacks {describe_gap(gap)}. That is expected only if it was down or joined later")
    if has_all and len(known) == len(verdicts):
        return lost
    for gap in lost:
        warn(f"{describe_gap(gap)} are lost, unless they are at a node that has not reported its gaps")
    return []


def mark_loss(verdict: AuditVerdict, lost: list[AuditGap]) -> AuditVerdict:
    """Returns the verdict, which is broken if it is about the mutations and some are lost."""
    if not lost or verdict.chain != "mutations":
        return verdict
    problem = f"no node has the records {lost[0].first} to {lost[0].last}"
    return replace(verdict, intact=False, broken_record=lost[0].first, problem=problem)


def excuse_earlier_gaps(lost: list[AuditGap], added: Sequence[datetime | None], warn: Warn) -> list[AuditGap]:
    """Warns of the gaps that had ended before each of the nodes was `added`, and returns the others."""
    earlier = [gap for gap in lost if gap.end_time and all(time and gap.end_time <= time for time in added)]
    for gap in earlier:
        warn(f"{describe_gap(gap)} are not verified, because every node was added later; see your exports")
    return [gap for gap in lost if gap not in earlier]


def describe_new_log(chain: str) -> str:
    """Returns the warning for a verdict with `other_anchors`."""
    return (
        f"the {chain} are a new log, so the calls that were anchored before it are not verified. That is "
        "expected only if the node was rebuilt, or its audit folder was moved aside"
    )
