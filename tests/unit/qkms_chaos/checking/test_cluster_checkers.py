"""Planted breaches in watches, audits and member lists are found; similar but correct histories pass."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

import pytest

from qkms.audit import MUTATIONS_GENESIS, Head, append
from qkms_chaos.checking import audit, membership, watches
from qkms_chaos.checking.history import Op, Outcome, Value
from qkms_chaos.checking.invariants import check_history

OK = Outcome.OK
REFUSED = Outcome.REFUSED
UNKNOWN = Outcome.UNKNOWN
ME = "spiffe://qkms.dev/service/payments"
Checker = Callable[[Sequence[Op]], list[str]]


@dataclass
class Chain:
    """An audit chain built record by record; `at` returns it as stored on a node."""

    lines: list[bytes] = field(default_factory=list)
    head: Head = field(default_factory=lambda: Head(0, MUTATIONS_GENESIS))

    def add(self, revision: int, method: str, key: str = "k1", request_id: str = "", principal: str = ME) -> Chain:
        fields = {"revision": revision, "time_ms": 1, "principal": principal, "method": method}
        fields |= {"resource": key if "/" in key else f"keys/{key}", "request_id": request_id, "code": "OK"}
        line, head = append(self.head, fields)
        return Chain([*self.lines, line], head)

    def at(self, node: str) -> list[Op]:
        return [_audited(node, line) for line in self.lines]


def _audited(node: str, line: bytes) -> Op:
    return Op(f"audit@{node}", "audited", "", 90, 90, OK, {}, {"line": line.decode()}, "", node)


def call(
    name: str, start: float, request_id: str = "", outcome: Outcome = OK, key: str = "k1", **answer: Value
) -> Op:
    return Op(
        "c1", name, key, start, start + 0.1, outcome, {"request_id": request_id or f"{name} {start}"}, answer
    )


def watch(start: float, after: int, *, resumed: bool = False, process: str = "w1") -> Op:
    return Op(process, "watch", "", start, start, OK, {"resumed": resumed}, {"after": after})


def event(
    start: float, revision: int, key: str = "k1", type_: str = "KEY_ROTATED", state: int = 2, w: str = "w1"
) -> Op:
    answer: dict[str, Value] = {"revision": revision, "type": type_, "version": revision, "state": state}
    return Op(w, "event", key, start, start, OK, {}, answer)


def member(name: str, who: str, start: float, outcome: Outcome = OK) -> Op:
    return Op("nemesis", name, who, start, start + 1, outcome)


def members(node: str, **parts: Value) -> Op:
    answer = {name.replace("_", "-"): part for name, part in parts.items()}
    return Op(f"end@{node}", "members", "", 99, 99, OK, {}, answer, "", node)


VOTES = "VOTER acts VOTER"
LEARNS = "LEARNER acts LEARNER"
CHAIN = (
    Chain().add(1, "create_key", request_id="a").add(2, "rotate_key", request_id="b").add(3, "rotate_key", "k2")
)
GAVE_UP = Op("w1", "watched", "", 9, 9, REFUSED, {}, {}, "NOT_TOLD")

PLANTED = [
    pytest.param(
        watches.ordered, [watch(0, 1), event(1, 3), event(2, 2)], "revision 2 after 3", id="out of order"
    ),
    pytest.param(watches.ordered, [watch(0, 1), event(1, 2), event(2, 2)], "an event twice", id="twice"),
    pytest.param(watches.ordered, [watch(0, 2), event(1, 2)], "delivered an earlier event", id="before its start"),
    pytest.param(
        watches.ordered,
        [watch(0, 1), event(1, 2), watch(2, 2, resumed=True), event(3, 2)],
        "delivered an earlier event",
        id="before its token",
    ),
    pytest.param(
        watches.complete,
        [*CHAIN.at("n1"), watch(0, 1), event(1, 3, "k2")],
        "not receive the event of k1 at revision 2",
        id="lost",
    ),
    pytest.param(
        watches.complete,
        [*CHAIN.at("n1"), watch(0, 0), event(1, 1), watch(2, 2, resumed=True), event(3, 3, "k2")],
        "not receive the event of k1 at revision 2",
        id="lost between two watches",
    ),
    pytest.param(
        watches.complete,
        [watch(0, 1), event(1, 3), watch(0, 1, process="w2"), event(1, 2, w="w2"), event(2, 3, w="w2")],
        "w1 did not receive the event of k1 at revision 2",
        id="only another watch got it",
    ),
    pytest.param(
        watches.complete,
        [*Chain().add(1, "add_member", "nodes/n4").add(2, "rotate_key").at("n1"), watch(0, 0), event(1, 2)],
        "not receive the event of members/n4 at revision 1",
        id="a member",
    ),
    pytest.param(
        watches.complete,
        [watch(0, 1), GAVE_UP],
        "never received the last event",
        id="never reached the last event",
    ),
    pytest.param(
        watches.no_phantom_events,
        [*Chain().add(1, "create_key").add(3, "rotate_key").at("n1"), watch(0, 1), event(1, 2)],
        "an event without an effect",
        id="an event without an effect",
    ),
    pytest.param(
        audit.chains,
        [*CHAIN.at("n1")[:1], *CHAIN.at("n1")[2:]],
        "record 2: is missing or out of order",
        id="a gap",
    ),
    pytest.param(
        audit.chains,
        [*CHAIN.at("n1")[:2], _audited("n1", CHAIN.lines[2].replace(b"rotate_key", b"rotate_kez"))],
        "record 3: does not match its hash",
        id="altered",
    ),
    pytest.param(
        audit.chains,
        [*CHAIN.at("n1"), *Chain().add(1, "create_key", request_id="z").at("n2")],
        "record 1 of the audit differs at n2 and n1",
        id="different on another node",
    ),
    pytest.param(
        audit.chains,
        Chain().add(2, "create_key").add(1, "rotate_key").at("n1"),
        "record 2 is of revision 1, after 2",
        id="a decreasing revision",
    ),
    pytest.param(
        audit.effects,
        [call("rotate", 1, "x"), *CHAIN.at("n1")[:1], call("create", 0, "a")],
        "0 audit entries",
        id="none",
    ),
    pytest.param(
        audit.effects,
        [
            call("rotate", 1, "b"),
            *Chain().add(1, "rotate_key", request_id="b").add(2, "rotate_key", request_id="b").at("n1"),
        ],
        "2 audit entries",
        id="two effects",
    ),
    pytest.param(
        audit.effects,
        [call("rotate", 1, "b", REFUSED), *Chain().add(1, "rotate_key", request_id="b").at("n1")],
        "1 audit entries",
        id="refused, with an effect",
    ),
    pytest.param(
        audit.effects,
        [call("create", 1, "a"), *CHAIN.at("n1")[:2]],
        "without a request: record 2",
        id="without a request",
    ),
    pytest.param(
        audit.effects,
        [call("activate", 1, "b", already_active=False), *Chain().add(1, "create_key", "k9").at("n1")],
        "0 audit entries",
        id="an activation without an entry",
    ),
    pytest.param(
        membership.acknowledged,
        [member("add", "n4", 1), members("n1", n1=VOTES)],
        "n1 does not list n4",
        id="a member lost",
    ),
    pytest.param(
        membership.acknowledged,
        [member("add", "n4", 1), member("promote", "n4", 2), members("n1", n4=LEARNS)],
        "n4 is LEARNER",
        id="a promotion lost",
    ),
    pytest.param(
        membership.acknowledged,
        [member("remove", "n2", 1), members("n1", n2=VOTES)],
        "n2 is VOTER",
        id="still there",
    ),
    pytest.param(
        membership.agreed,
        [members("n1", n1=VOTES, n2=VOTES), members("n2", n2=VOTES)],
        "the nodes report different members",
        id="differ",
    ),
    pytest.param(
        membership.agreed,
        [members("n1", n1="VOTER acts LEARNER")],
        "n1 is VOTER acts LEARNER",
        id="acts in another role",
    ),
    pytest.param(
        membership.steps,
        [watch(0, 1), member("add", "n4", 1), event(3, 4, "members/n4", "MEMBER_CHANGED", 2)],
        "without having been a learner",
        id="a voter at once",
    ),
    pytest.param(
        membership.gone,
        [member("remove", "n2", 1), Op("c1", "get", "k1", 3, 4, OK, {}, {"level": "linearizable"}, "", "n2")],
        "n2 answered after its removal",
        id="still answering",
    ),
]

NEAR = [
    pytest.param(
        watches.ordered,
        [watch(0, 1), event(1, 2), event(1, 2, "k2"), watch(2, 1, resumed=True), event(3, 2)],
        id="two at one revision, and a repetition after resuming",
    ),
    pytest.param(watches.complete, [*CHAIN.at("n1"), watch(0, 1), event(1, 2)], id="an event after its end"),
    pytest.param(
        watches.complete,
        [*CHAIN.at("n1"), watch(0, 0), event(1, 1), watch(2, 2), event(3, 3, "k2")],
        id="a new watch, not a resumed one",
    ),
    pytest.param(
        watches.complete,
        [*Chain().add(1, "create_session", "sessions/s").add(2, "rotate_key").at("n1"), watch(0, 0), event(1, 2)],
        id="an effect without events",
    ),
    pytest.param(
        watches.no_phantom_events,
        [*CHAIN.at("n1"), watch(0, 1), event(1, 9), event(1, 2, "links/x", "LINK_ALARM_RAISED")],
        id="later than the audit",
    ),
    pytest.param(
        audit.chains, [*CHAIN.at("n1"), *CHAIN.at("n2")[1:]], id="one node has dropped the oldest records"
    ),
    pytest.param(
        audit.effects,
        [
            call("create", 0, "a"),
            call("rotate", 1, "b", UNKNOWN),
            call("rotate", 2, "c", UNKNOWN),
            *CHAIN.at("n1"),
        ],
        id="unknown, with an effect and without",
    ),
    pytest.param(
        audit.effects,
        [call("disable", 1, "x"), call("enable", 1, "y", REFUSED), *Chain().add(1, "create_key", "k9").at("n1")],
        id="without an effect",
    ),
    pytest.param(
        audit.effects,
        [
            call("create", 1, "a"),
            *Chain().add(1, "create_key", request_id="a").add(2, "confirm_version", principal="cluster").at("n1"),
        ],
        id="changes made by the cluster",
    ),
    pytest.param(
        membership.acknowledged,
        [member("add", "n4", 1), member("remove", "n2", 3, UNKNOWN), members("n1", n2=VOTES, n4=LEARNS)],
        id="an unknown removal did not happen",
    ),
    pytest.param(
        membership.acknowledged,
        [member("add", "n4", 1), member("remove", "n4", 3), members("n1", n1=VOTES)],
        id="added and removed",
    ),
    pytest.param(
        membership.steps,
        [
            watch(0, 1),
            member("add", "n4", 1),
            event(2, 3, "members/n4", "MEMBER_CHANGED", 1),
            event(3, 4, "members/n4", "MEMBER_CHANGED", 2),
            event(3, 4, "members/n4", "MEMBER_CHANGED", 2),
        ],
        id="a learner, then a voter, reported twice",
    ),
    pytest.param(
        membership.gone,
        [member("remove", "n2", 1), Op("c1", "get", "k1", 1.5, 4, OK, {}, {"level": "linearizable"}, "", "n2")],
        id="called before its removal",
    ),
]


@pytest.mark.parametrize(("checker", "ops", "words"), PLANTED)
def test_a_planted_breach_is_found(checker: Checker, ops: list[Op], words: str) -> None:
    [breach] = checker(ops)
    assert words in breach


@pytest.mark.parametrize(("checker", "ops"), NEAR)
def test_a_similar_but_correct_history_passes(checker: Checker, ops: list[Op]) -> None:
    assert checker(ops) == []


def test_the_judgements_on_a_history_include_these_checks() -> None:
    ops = [
        *[watch(0, 1), event(1, 2), event(2, 2), event(3, 7), watch(0, 1, process="w2")],
        *[call("rotate", 1, "never noted"), *CHAIN.at("n1")[:1], *CHAIN.at("n1")[2:]],
        *[member("remove", "n2", 1), members("n1", n2="VOTER acts LEARNER")],
        Op("c1", "get", "k1", 3, 4, OK, {}, {"level": "linearizable", "primary": 1}, "", "n2"),
        *[member("add", "n4", 1), event(3, 8, "members/n4", "MEMBER_CHANGED", 2)],
    ]
    broken = {one.name for one in check_history(ops, 2.0) if one.breaches}
    assert broken >= {
        "watches deliver events in order and once",
        "watches miss no event, even when resumed",
        "watches deliver no event without an effect",
        "the audit is one unbroken chain",
        "the audit has one entry per effect",
        "the members match the acknowledged changes",
        "the nodes agree on the members",
        "a member is a learner before it votes",
        "removed members answer no calls",
    }


def test_watches_without_an_audit_are_undecided() -> None:
    left_open = [one.name for one in check_history([watch(0, 1), event(1, 2)], 2.0) if one.undecided]
    assert "watches miss no event, even when resumed" in left_open
    assert watches.unknown([call("get", 1)]) == ""
