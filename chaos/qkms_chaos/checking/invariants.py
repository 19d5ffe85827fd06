"""Checks every invariant on a history. Pure."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from qkms_chaos.checking import audit, final_reads, membership, sessions, staleness, uses, versions, watches
from qkms_chaos.checking.history import CHANGES, READS, Op, by_key
from qkms_chaos.checking.linearizability import BUDGET, Result, check_key


@dataclass(frozen=True)
class CheckResult:
    """One invariant, its breaches, and in `undecided` the reason why it could not be checked."""

    name: str
    breaches: list[str] = field(default_factory=list)
    undecided: str = ""


def check_history(ops: Sequence[Op], max_staleness_s: float, budget: int = BUDGET) -> list[CheckResult]:
    """Checks a whole history. `max_staleness_s`: that of its keys; `budget`: see `linearizability`."""
    return [*check_without_watches(ops, max_staleness_s, budget), *_check_watches(ops)]


def check_without_watches(ops: Sequence[Op], max_staleness_s: float, budget: int = BUDGET) -> list[CheckResult]:
    """Checks a history without watches."""
    of_keys = [op for op in ops if op.call in CHANGES | READS]
    return [*_check_keys(of_keys, max_staleness_s, budget), *_check_cluster(ops)]


def _check_keys(ops: Sequence[Op], max_staleness_s: float, budget: int) -> list[CheckResult]:
    return [
        _linearizable(ops, budget),
        CheckResult("no client goes back in time", sessions.revisions(ops)),
        CheckResult("a client sees its own writes", sessions.own_writes(ops)),
        CheckResult("answers are labelled with their level and age", staleness.labels(ops, max_staleness_s)),
        CheckResult("no answer is older than it says", staleness.ages(ops)),
        CheckResult("one request, one answer", versions.one_answer(ops)),
        CheckResult("one request id, one request", versions.one_body(ops)),
        CheckResult("versions are numbered without gaps", versions.contiguous(ops)),
        CheckResult("no version is used before it is created", versions.used_once_made(ops)),
        CheckResult("no version is activated before it is validated", versions.validated(ops)),
        CheckResult("a disabled version is not used past the bound", uses.revoked(ops, max_staleness_s)),
        CheckResult("a QKD key seeds one root epoch", versions.seeding_once(ops)),
        CheckResult("decryption returns the original plaintext", uses.plaintexts(ops)),
        CheckResult("versions that nobody disabled decrypt", uses.decryptable(ops, max_staleness_s)),
        CheckResult(
            "acknowledged versions exist at the end", final_reads.durable(ops), final_reads.undecided_reason(ops)
        ),
    ]


def _check_watches(ops: Sequence[Op]) -> list[CheckResult]:
    left_open = watches.unknown(ops)
    return [
        CheckResult("watches deliver events in order and once", watches.ordered(ops)),
        CheckResult("watches miss no event, even when resumed", watches.complete(ops), left_open),
        CheckResult("watches deliver no event without an effect", watches.no_phantom_events(ops), left_open),
        CheckResult("a member is a learner before it votes", membership.steps(ops)),
    ]


def _check_cluster(ops: Sequence[Op]) -> list[CheckResult]:
    return [
        CheckResult("the audit is one unbroken chain", audit.chains(ops)),
        CheckResult("the audit has one entry per effect", audit.effects(ops)),
        CheckResult("the members match the acknowledged changes", membership.acknowledged(ops)),
        CheckResult("the nodes agree on the members", membership.agreed(ops)),
        CheckResult("removed members answer no calls", membership.gone(ops)),
    ]


def _linearizable(ops: Sequence[Op], budget: int) -> CheckResult:
    found = [check_key(key, own, budget) for key, own in by_key(list(ops)).items()]
    return CheckResult(
        "operations are linearizable",
        [one.words for one in found if one.result is Result.BROKEN],
        "; ".join(one.words for one in found if one.result is Result.UNDECIDED),
    )
