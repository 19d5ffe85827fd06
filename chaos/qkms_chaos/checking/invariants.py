"""Checks every invariant on a history. Pure."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from qkms_chaos.checking import audit, final_reads, membership, sessions, staleness, uses, versions, watches
from qkms_chaos.checking.history import CHANGES, READS, Op, by_key
from qkms_chaos.checking.linearizability import BUDGET, Result, check_key


@dataclass(frozen=True)
class Judgement:
    """One invariant, its breaches, and in `undecided` the reason why it could not be checked."""

    name: str
    breaches: list[str] = field(default_factory=list)
    undecided: str = ""


def judgements(ops: Sequence[Op], max_staleness_s: float, budget: int = BUDGET) -> list[Judgement]:
    """Checks a whole history. `max_staleness_s`: that of its keys; `budget`: see `linearizability`."""
    return [*without_watches(ops, max_staleness_s, budget), *_of_watches(ops)]


def without_watches(ops: Sequence[Op], max_staleness_s: float, budget: int = BUDGET) -> list[Judgement]:
    """Checks a history without watches."""
    of_keys = [op for op in ops if op.call in CHANGES | READS]
    return [*_of_keys(of_keys, max_staleness_s, budget), *_of_the_cluster(ops)]


def _of_keys(ops: Sequence[Op], max_staleness_s: float, budget: int) -> list[Judgement]:
    return [
        _linearizable(ops, budget),
        Judgement("no client goes back in time", sessions.revisions(ops)),
        Judgement("a client sees its own writes", sessions.own_writes(ops)),
        Judgement("answers are labelled with their level and age", staleness.labels(ops, max_staleness_s)),
        Judgement("no answer is older than it says", staleness.ages(ops)),
        Judgement("one request, one answer", versions.one_answer(ops)),
        Judgement("one request id, one request", versions.one_body(ops)),
        Judgement("versions are numbered without gaps", versions.contiguous(ops)),
        Judgement("no version is used before it is created", versions.used_once_made(ops)),
        Judgement("no version is activated before it is validated", versions.validated(ops)),
        Judgement("a disabled version is not used past the bound", uses.revoked(ops, max_staleness_s)),
        Judgement("a QKD key seeds one root epoch", versions.seeding_once(ops)),
        Judgement("decryption returns the original plaintext", uses.plaintexts(ops)),
        Judgement("versions that nobody disabled decrypt", uses.decryptable(ops, max_staleness_s)),
        Judgement("acknowledged versions exist at the end", final_reads.lasting(ops), final_reads.unseen(ops)),
    ]


def _of_watches(ops: Sequence[Op]) -> list[Judgement]:
    left_open = watches.unknown(ops)
    return [
        Judgement("watches deliver events in order and once", watches.ordered(ops)),
        Judgement("watches miss no event, even when resumed", watches.complete(ops), left_open),
        Judgement("watches deliver no event without an effect", watches.founded(ops), left_open),
        Judgement("a member is a learner before it votes", membership.steps(ops)),
    ]


def _of_the_cluster(ops: Sequence[Op]) -> list[Judgement]:
    return [
        Judgement("the audit is one unbroken chain", audit.chains(ops)),
        Judgement("the audit has one entry per effect", audit.effects(ops)),
        Judgement("the members match the acknowledged changes", membership.acknowledged(ops)),
        Judgement("the nodes agree on the members", membership.agreed(ops)),
        Judgement("removed members answer no calls", membership.gone(ops)),
    ]


def _linearizable(ops: Sequence[Op], budget: int) -> Judgement:
    found = [check_key(key, own, budget) for key, own in by_key(list(ops)).items()]
    return Judgement(
        "operations are linearizable",
        [one.words for one in found if one.result is Result.BROKEN],
        "; ".join(one.words for one in found if one.result is Result.UNDECIDED),
    )
