"""Repeated refusals do not fill the disk, and the audit log still shows who was refused what, and how often."""

from collections import Counter
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from qkms_node.audit.refusals import MOST, ONE_BY_ONE, OTHERS, PERIOD_MS, Refusals


def record(time_ms: int, caller: str = "eve", code: str = "PERMISSION_DENIED") -> dict[str, Any]:
    return {"time_ms": time_ms, "principal": caller, "method": "KeyService/GetKey", "code": code}


def test_the_first_refusals_are_recorded_and_the_others_counted() -> None:
    refusals = Refusals()
    counted = [refusals.counts(record(1_000 + n)) for n in range(1_000)]
    assert counted == [False] * ONE_BY_ONE + [True] * (1_000 - ONE_BY_ONE)
    assert refusals.due(1_000 + PERIOD_MS - 1) == []
    told = refusals.due(1_000 + PERIOD_MS)
    assert told == [record(1_000 + PERIOD_MS) | {"count": 1_000 - ONE_BY_ONE}]
    assert refusals.due(10 * PERIOD_MS) == [], "once"
    assert not refusals.counts(record(2_000 + PERIOD_MS)), "the next minute starts with single records again"


def test_served_calls_and_unknown_outcomes_always_get_a_record() -> None:
    refusals = Refusals()
    for code in ("OK", "STREAMING", "OUTCOME_UNKNOWN", "INTERNAL", "CANCELLED"):
        assert not any(refusals.counts(record(0, code=code)) for _ in range(1_000))


def test_memory_is_bounded_however_many_callers_are_refused() -> None:
    refusals = Refusals()
    callers = [f"caller-{n}" for n in range(3 * MOST)]
    kept = sum(not refusals.counts(record(1, caller)) for caller in callers)
    assert kept == MOST + ONE_BY_ONE
    [told] = refusals.due(0, at_once=True)
    assert (told["principal"], told["count"]) == (OTHERS, len(callers) - kept)


@given(st.lists(st.tuples(st.sampled_from("abc"), st.sampled_from(["X", "Y"])), max_size=300))
def test_records_and_counts_add_up_to_all_calls(calls: list[tuple[str, str]]) -> None:
    refusals = Refusals()
    found = Counter[tuple[str, str]]()
    for caller, code in calls:
        found[caller, code] += not refusals.counts(record(1, caller, code))
    for told in refusals.due(0, at_once=True):
        found[told["principal"], told["code"]] += told["count"]
    assert +found == Counter(calls)


def test_a_period_ends_when_the_clock_is_set_back() -> None:
    refusals = Refusals()
    for _ in range(ONE_BY_ONE + 1):
        refusals.counts(record(100 * PERIOD_MS))
    assert refusals.due(PERIOD_MS) == [record(PERIOD_MS) | {"count": 1}]


def test_a_revoked_credential_and_its_principal_do_not_hide_each_other() -> None:
    refusals = Refusals()
    thief = {"time_ms": 1, "principal": "shop", "method": "m", "code": "PERMISSION_DENIED", "credential": "stolen"}
    assert [refusals.counts(thief) for _ in range(ONE_BY_ONE + 2)].count(True) == 2
    assert not refusals.counts(thief | {"code": "KEY_NOT_FOUND", "credential": "new"})
    assert refusals.due(1, at_once=True) == [thief | {"count": 2}]


def test_invented_tokens_share_one_allowance() -> None:
    refusals = Refusals()
    refusal = {"time_ms": 1, "principal": "", "method": "m", "code": "PERMISSION_DENIED"}
    for number in range(ONE_BY_ONE + 5):
        refusals.counts(refusal | {"credential": f"tokens/{number}"})
    assert refusals.due(1, at_once=True) == [refusal | {"count": 5}]


def test_a_permitted_call_for_a_version_has_its_own_record_unless_it_is_throttled() -> None:
    def is_ever_counted(code: str, is_allowed: bool = True) -> bool:
        refusals = Refusals()
        asked = {"versions": ("keys/a/versions/1",), "decisions": [("crypto.decrypt", "a", is_allowed, "")]}
        return any(refusals.counts(record(0, code=code) | asked) for _ in range(2 * ONE_BY_ONE))

    for code in ("VERSION_TOO_OLD", "VERSION_DESTROYED", "VERSION_COMPROMISED", "VERSION_STAGED"):
        assert not is_ever_counted(code)
    assert is_ever_counted("RATE_LIMITED")
    assert is_ever_counted("NO_QUORUM", is_allowed=False)
