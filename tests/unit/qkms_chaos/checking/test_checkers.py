"""Each checker finds the breach planted for it, and accepts similar histories that are correct."""

from collections.abc import Callable, Sequence
from functools import partial

import pytest

from ledgers.histories import busy_key
from qkms_chaos.checking import final_reads, sessions, staleness, uses, versions
from qkms_chaos.checking.history import Op, Outcome, Value
from qkms_chaos.checking.invariants import check_history

BOUND_S = 2.0
OK = Outcome.OK
REFUSED = Outcome.REFUSED
UNKNOWN = Outcome.UNKNOWN
Values = dict[str, Value]
Checker = Callable[[Sequence[Op]], list[str]]


def op(
    process: str,
    call: str,
    start: float,
    end: float | None,
    args: Values | None = None,
    answer: Values | None = None,
    outcome: Outcome = OK,
    reason: str = "",
) -> Op:
    return Op(
        process, call, "k1", start, end, outcome, args or {}, answer or {}, reason, process.rpartition("@")[2]
    )


def get(
    process: str, start: float, primary: int, revision: int = 0, level: str = "linearizable", **more: Value
) -> Op:
    answer: Values = {"primary": primary, "revision": revision, "level": level, **more}
    return op(process, "get", start, start + 0.1, {"level": level, "bound_ms": 1000}, answer)


def change(call: str, start: float, end: float, version: int, outcome: Outcome = OK, process: str = "admin") -> Op:
    return op(process, call, start, end, {"request_id": f"{call} {start}", "version": version}, {}, outcome)


def encrypt(process: str, start: float, version: int, level: str = "linearizable", **more: Value) -> Op:
    answer: Values = {"version": version, "level": level, **more}
    return op(process, "encrypt", start, start + 0.1, {"level": level, "bound_ms": 1000}, answer)


def decrypt(process: str, start: float, version: int, reason: str = "", **answer: Value) -> Op:
    args: Values = {"version": version, "fingerprint": "f"}
    answer: Values = {} if reason else {"fingerprint": "f", "level": "bounded", "staleness_ms": 5.0, **answer}
    return op(process, "decrypt", start, start + 0.1, args, answer, REFUSED if reason else OK, reason)


def rotate(
    start: float, version: int | None, request_id: str = "", process: str = "admin", expected: int | None = None
) -> Op:
    args: Values = {"request_id": request_id or f"rotate {start}", "expected": expected or (version or 0) - 1}
    answer: Values = {"version": version} if version else {}
    return op(process, "rotate", start, start + 0.1, args, answer, OK if version else UNKNOWN)


def rotated_under(start: float, epoch: int, *qkd_keys: str) -> Op:
    return op("admin", "rotate", start, start + 0.1, {}, {"epoch": epoch, "qkd_keys": " ".join(qkd_keys)})


def activate(start: float, version: int, **more: Value) -> Op:
    args: Values = {"request_id": f"activate {start}", "version": version}
    return op("admin", "activate", start, start + 0.1, args, {"primary": version, **more})


STAGED = op("admin", "stage", 1, 1.1, {"request_id": "stage"}, {"version": 2})
CREATED = op("admin", "create", 0, 0.1, {"request_id": "create"}, {"version": 1})
LABELS: Checker = partial(staleness.labels, max_staleness_s=BOUND_S)
REVOKED: Checker = partial(uses.revoked, max_staleness_s=BOUND_S)
DECRYPTABLE: Checker = partial(uses.decryptable, max_staleness_s=BOUND_S)

PLANTED = [
    pytest.param(
        sessions.revisions, [get("a", 1, 1, 9), get("a", 2, 1, 8)], "8 after it had seen 9", id="an older revision"
    ),
    pytest.param(
        sessions.revisions,
        [get("a", 1, 1, 9, "stale_ok"), decrypt("a", 2, 1, revision=8)],
        "8 after it had seen 9",
        id="older than an earlier stale read",
    ),
    pytest.param(
        sessions.own_writes, [rotate(1, 2, process="a"), get("a", 2, 1)], "was shown version 1", id="own rotation"
    ),
    pytest.param(
        sessions.own_writes,
        [rotate(1, 2, process="a"), encrypt("a", 2, 1)],
        "was shown version 1",
        id="own rotation, encrypting",
    ),
    pytest.param(
        sessions.own_writes,
        [change("enable", 0.1, 0.9, 1), change("disable", 1, 1.1, 1, process="a"), decrypt("a", 2, 1)],
        "used version 1 after disabling it",
        id="own disabling, enabled only before it",
    ),
    pytest.param(
        LABELS,
        [op("a", "get", 1, 2, {"level": "linearizable"}, {"primary": 1, "level": "stale_ok"})],
        "requested linearizable, labelled stale_ok",
        id="a weaker label",
    ),
    pytest.param(
        LABELS, [get("a", 1, 1, level="bounded", staleness_ms=1200.0)], "1200 ms old", id="past the bound"
    ),
    pytest.param(LABELS, [get("a", 1, 1, level="bounded")], "without an age", id="no age"),
    pytest.param(LABELS, [decrypt("a", 1, 1, staleness_ms=2300.0)], "2300 ms old", id="past the key's own bound"),
    pytest.param(
        LABELS,
        [decrypt("a", 1, 1, level="stale_ok")],
        "labelled stale_ok",
        id="a stale use without a request for it",
    ),
    pytest.param(
        staleness.ages,
        [CREATED, rotate(1, 2), get("a", 2.2, 1, level="bounded", staleness_ms=5000.0)],
        "version 2 was acknowledged 1.100 s before",
        id="older than the requested bound",
    ),
    pytest.param(
        staleness.ages,
        [CREATED, rotate(1, 2), encrypt("a", 1.6, 1, level="stale_ok", staleness_ms=400.0)],
        "version 2 was acknowledged",
        id="older than it says",
    ),
    pytest.param(
        versions.one_answer,
        [rotate(1, 2, "x"), rotate(2, 3, "x")],
        "returned versions 2 and 3",
        id="two answers",
    ),
    pytest.param(
        versions.one_answer, [rotate(1, 2), rotate(2, 2)], "returned for two requests", id="one version twice"
    ),
    pytest.param(versions.contiguous, [CREATED, rotate(1, 3)], "version 2 of k1 exists", id="a gap"),
    pytest.param(
        versions.contiguous,
        [CREATED, rotate(1, None, expected=3), rotate(2, 3)],
        "version 2",
        id="a gap, and a later unknown rotation",
    ),
    pytest.param(
        versions.contiguous,
        [CREATED, rotate(1, None, expected=1), rotate(2, 4)],
        "version 3",
        id="two gaps, one unknown",
    ),
    pytest.param(
        versions.used_once_made,
        [CREATED, encrypt("a", 1, 2), rotate(2, 2)],
        "0.900 s too early",
        id="before its creation",
    ),
    pytest.param(
        versions.used_once_made,
        [CREATED, encrypt("a", 1, 2)],
        "no request can have created it",
        id="never created",
    ),
    pytest.param(
        versions.used_once_made,
        [CREATED, op("o", "stage", 1, 2, {"request_id": "s"}, {"version": 2}), encrypt("a", 3, 2)],
        "too early",
        id="staged, never activated",
    ),
    pytest.param(
        versions.validated, [STAGED, activate(5, 2)], "without validation", id="activated, never validated"
    ),
    pytest.param(
        versions.validated,
        [STAGED, change("validate", 6, 7, 2), activate(5, 2)],
        "without validation",
        id="validated too late",
    ),
    pytest.param(
        versions.validated,
        [STAGED, change("validate", 2, 3, 2, REFUSED), change("validate", 2, 3, 1), activate(5, 2)],
        "without validation",
        id="validation refused, or of another version",
    ),
    pytest.param(
        REVOKED, [change("disable", 1, 2, 1), decrypt("a", 4.1, 1)], "2.100 s after", id="decrypted too late"
    ),
    pytest.param(
        REVOKED,
        [change("destroy", 1, 2, 1), change("enable", 2.5, 3, 1, REFUSED), decrypt("a", 4.1, 1)],
        "2.100 s after",
        id="destroyed, and decrypted",
    ),
    pytest.param(
        REVOKED,
        [change("disable", 1, 2, 1), encrypt("a", 2.1, 1)],
        "0.100 s after",
        id="linearizable, so without delay",
    ),
    pytest.param(
        REVOKED,
        [change("enable", 0.2, 0.9, 1), change("disable", 1, 2, 1), encrypt("a", 3.1, 1, "bounded")],
        "the bound is 1 s",
        id="past the bound of the call",
    ),
    pytest.param(
        versions.seeding_once,
        [rotated_under(1, 2, "q1", "q2"), rotated_under(2, 3, "q2", "q3"), rotated_under(3, 3, "q2", "q3")],
        "q2 seeded root epochs 2 and 3",
        id="a reused QKD key",
    ),
    pytest.param(
        uses.plaintexts, [decrypt("a", 1, 1, fingerprint="g")], "a different plaintext", id="a different plaintext"
    ),
    pytest.param(DECRYPTABLE, [decrypt("a", 1, 1, "VERSION_NOT_FOUND")], "nobody had disabled", id="not found"),
    pytest.param(
        DECRYPTABLE,
        [decrypt("a", 1, 1, "VERSION_DISABLED"), change("disable", 2, 3, 1)],
        "nobody had disabled",
        id="disabled too late",
    ),
    pytest.param(
        DECRYPTABLE,
        [change("disable", 1, 2, 1), change("enable", 3, 4, 1), decrypt("a", 6.1, 1, "VERSION_DISABLED")],
        "nobody had disabled",
        id="enabled long before",
    ),
    pytest.param(
        final_reads.durable, [CREATED, rotate(1, 2), get("end@n1", 3, 1)], "the last primary is 1", id="lost"
    ),
    pytest.param(
        final_reads.durable,
        [CREATED, get("end@n1", 3, 2, level="stale_ok"), get("end@n2", 4, 1)],
        "n1: 2, n2: 1",
        id="nodes differ",
    ),
]

NEAR = [
    pytest.param(sessions.revisions, [get("a", 1, 1, 9), get("b", 2, 1, 8)], id="another client"),
    pytest.param(
        sessions.revisions, [get("a", 1, 1, 9), get("a", 2, 1, 8, "stale_ok")], id="STALE_OK was requested"
    ),
    pytest.param(
        sessions.own_writes, [rotate(1, 2, process="a"), get("a", 2, 1, 0, "stale_ok")], id="a STALE_OK read"
    ),
    pytest.param(sessions.own_writes, [rotate(1, 2, process="b"), get("a", 2, 1)], id="a write of another client"),
    pytest.param(
        sessions.own_writes,
        [change("disable", 1, 2, 1, process="a"), change("enable", 0.5, 1.5, 1), decrypt("a", 3, 1)],
        id="enabled again meanwhile",
    ),
    pytest.param(
        sessions.own_writes,
        [change("enable", 0.1, 0.2, 1, UNKNOWN), change("disable", 1, 2, 1, process="a"), decrypt("a", 3, 1)],
        id="an unknown enabling may come later",
    ),
    pytest.param(LABELS, [get("a", 1, 1, level="bounded", staleness_ms=1090.0)], id="aged during the call"),
    pytest.param(
        LABELS,
        [op("a", "get", 1, 2, {"level": "bounded"}, {"primary": 1, "level": "linearizable"})],
        id="a stronger level",
    ),
    pytest.param(LABELS, [get("a", 1, 1, level="stale_ok")], id="stale, of unknown age"),
    pytest.param(
        staleness.ages,
        [CREATED, rotate(1, 2), get("a", 2.0, 1, level="bounded", staleness_ms=990.0)],
        id="old within the bound",
    ),
    pytest.param(staleness.ages, [CREATED, rotate(1, None, expected=1), get("a", 3, 1)], id="an unknown rotation"),
    pytest.param(versions.one_answer, [rotate(1, 2, "x"), rotate(2, 2, "x"), rotate(3, 3)], id="repeated"),
    pytest.param(
        versions.contiguous,
        [CREATED, rotate(1, None, expected=1), rotate(2, 3)],
        id="a gap explained by an unknown rotation",
    ),
    pytest.param(
        versions.used_once_made, [CREATED, encrypt("a", 1.95, 2), rotate(2, 2)], id="during its creation"
    ),
    pytest.param(
        versions.used_once_made,
        [CREATED, rotate(1, None, "x", expected=1), encrypt("a", 2, 2), rotate(3, 2, "x")],
        id="created by the first attempt, without an answer",
    ),
    pytest.param(
        versions.used_once_made,
        [CREATED, rotate(1, None, expected=1), encrypt("a", 2, 2)],
        id="created by a rotation without an answer",
    ),
    pytest.param(versions.validated, [STAGED, change("validate", 2, 3, 2), activate(5, 2)], id="validated"),
    pytest.param(
        versions.validated, [STAGED, change("validate", 2, 3, 2, UNKNOWN), activate(5, 2)], id="possibly validated"
    ),
    pytest.param(versions.validated, [CREATED, activate(5, 1, already_active=True)], id="already active"),
    pytest.param(REVOKED, [change("disable", 1, 2, 1), decrypt("a", 3.9, 1)], id="decrypted within the bound"),
    pytest.param(REVOKED, [change("disable", 1, 2, 1), encrypt("a", 9, 1, "stale_ok")], id="a STALE_OK use"),
    pytest.param(REVOKED, [change("disable", 1, 2, 1, UNKNOWN), decrypt("a", 9, 1)], id="disabling unknown"),
    pytest.param(
        REVOKED, [change("disable", 1, 2, 1), change("enable", 5, 6, 1), decrypt("a", 9, 1)], id="enabled again"
    ),
    pytest.param(
        DECRYPTABLE,
        [change("disable", 1, 2, 1, UNKNOWN), decrypt("a", 9, 1, "VERSION_DISABLED")],
        id="possibly disabled",
    ),
    pytest.param(
        DECRYPTABLE,
        [change("disable", 1, 2, 1), change("enable", 3, 4, 1), decrypt("a", 5.9, 1, "VERSION_DISABLED")],
        id="a node with an older state",
    ),
    pytest.param(
        DECRYPTABLE,
        [change("disable", 1, 3.5, 1), change("enable", 3, 4, 1), decrypt("a", 9, 1, "VERSION_DISABLED")],
        id="possibly disabled after it was enabled",
    ),
    pytest.param(DECRYPTABLE, [decrypt("a", 1, 1, "UNAVAILABLE")], id="refused for another reason"),
    pytest.param(
        versions.seeding_once,
        [rotated_under(1, 2, "q1"), rotated_under(2, 2, "q1"), rotated_under(3, 3), rotated_under(4, 4, "q2")],
        id="each QKD key in one epoch, and an epoch without",
    ),
    pytest.param(
        final_reads.durable,
        [CREATED, rotate(1, None, expected=1), get("end@n1", 3, 1), get("end@n2", 4, 1)],
        id="an unknown rotation did not come",
    ),
]


@pytest.mark.parametrize(("checker", "ops", "words"), PLANTED)
def test_a_planted_breach_is_found(checker: Checker, ops: list[Op], words: str) -> None:
    [breach] = checker(ops)
    assert words in breach


@pytest.mark.parametrize(("checker", "ops"), NEAR)
def test_a_similar_but_correct_history_passes(checker: Checker, ops: list[Op]) -> None:
    assert checker(ops) == []


def test_a_node_without_final_reads_leaves_the_result_undecided() -> None:
    silent = op("end@n2", "get", 4, 5, {}, {}, REFUSED, "UNAVAILABLE")
    assert final_reads.undecided_reason([CREATED]) == "there are no final reads"
    assert final_reads.undecided_reason([get("end@n1", 3, 1), silent]) == "end@n2 could not read keys/k1"
    assert final_reads.undecided_reason([get("end@n1", 3, 1), silent, get("end@n2", 6, 1)]) == ""


def test_a_history_of_the_ledger_passes_every_check() -> None:
    ops = [one for one in busy_key(3, 400, 8, 0.0) if one.answer.get("replayed") is not True]
    newest = max(int(str(one.answer.get("version", 0))) for one in ops)
    ops.append(get("end@n1", ops[-1].start + 10, newest))
    for one in check_history(ops, BOUND_S):
        if one.name != "no client goes back in time":
            assert (one.breaches, one.undecided) == ([], ""), one.name


def test_judgements_can_be_broken_or_undecided() -> None:
    broken = {
        one.name for one in check_history([CREATED, rotate(1, 2), get("end@n1", 3, 1)], BOUND_S) if one.breaches
    }
    assert broken == {
        "operations are linearizable",
        "no answer is older than it says",
        "acknowledged versions exist at the end",
    }
    [undecided] = [one.name for one in check_history([CREATED], BOUND_S) if one.undecided]
    assert undecided == "acknowledged versions exist at the end"
