"""A watch, message by message, without a network: resuming, duplicates, ending."""

import random
from collections.abc import Sequence

import pytest

from qkms.v1 import common_pb2
from qkms.v1 import key_pb2 as pb
from qkms_client import errors as e
from qkms_client.flows.keys.watch import WatchState
from qkms_client.transport.calls.call import SharedState
from qkms_client.transport.failures.outdated import MAX_LAG
from qkms_client.transport.failures.status import NotSent
from qkms_client.transport.flow import Event, Flow, OpenStream, Pause, Receive
from qkms_client.transport.members.node import Nodes
from qkms_client.transport.members.routing import Router
from qkms_client.transport.methods import RevisionToken
from qkms_client.types import KeyEvent

NODES = ("node-1", "node-2", "node-3")


class Stage:
    """Simulates the nodes: returns `answers` in turn, each a message or an error; nodes in `away` are down."""

    away: tuple[str, ...] = ()

    def __init__(self, answers: Sequence[pb.WatchKeysResponse | e.QkmsError], takes: float = 0.1) -> None:
        self.shared = SharedState(
            Router(Nodes(dict.fromkeys(NODES, "host:1"))),
            RevisionToken(),
            random.Random(1),
            timeout=10.0,
            attempt_timeout=2.0,
        )
        self.now = 50.0
        self.opened: list[tuple[str, str]] = []
        self._answers = iter(answers)
        self._takes = takes

    def play(self, flow: Flow[list[KeyEvent]]) -> list[int]:
        """The revisions of the events of one batch."""
        event: Event | None = None
        while True:
            try:
                step = next(flow) if event is None else flow.send(event)
            except StopIteration as done:
                return [got.revision for got in done.value]
            match step:
                case Pause(seconds):
                    self.now += seconds
                    event = Event(self.now)
                case OpenStream(endpoint, _, request):
                    assert isinstance(request, pb.WatchKeysRequest)
                    self.opened.append((endpoint, request.resume_token))
                    event = Event(self.now, error=NotSent("no node") if endpoint in self.away else None)
                case Receive():
                    assert self.opened[-1][0] not in self.away
                    self.now += self._takes
                    answer = next(self._answers)
                    if isinstance(answer, e.QkmsError):
                        event = Event(self.now, error=answer)
                    else:
                        event = Event(self.now, response=answer)
                case _:
                    raise AssertionError(step)


def batch(*revisions: int, staleness_s: float | None = 0.0, token: str = "") -> pb.WatchKeysResponse:
    last = max(revisions, default=0)
    message = pb.WatchKeysResponse(
        header=common_pb2.ResponseHeader(revision=last),
        events=[pb.KeyEvent(revision=r, type=pb.KEY_ROTATED, name="keys/a", version=r) for r in revisions],
        resume_token=token or f"after-{last}",
    )
    if staleness_s is not None:
        message.header.staleness.FromMilliseconds(int(staleness_s * 1000))
    return message


def watch(stage: Stage, token: str | None = None, give_up_after: float | None = 60.0) -> WatchState:
    return WatchState(stage.shared, "keys/a", token, give_up_after)


def test_unreachable_nodes_are_skipped() -> None:
    stage = Stage([batch(token="after-7")])
    stage.away = NODES[:2]
    assert stage.play(watch(stage).begin()) == []
    assert stage.opened[-1][0] == NODES[2]
    stage.away = NODES
    with pytest.raises(e.Unavailable, match="no node"):
        stage.play(watch(stage, give_up_after=20.0).begin())


def test_a_watch_begins_now_and_has_a_token_before_the_first_event() -> None:
    stage = Stage([batch(token="after-7"), e.Unavailable("lost"), batch(8)])
    state = watch(stage)
    assert stage.play(state.begin()) == []
    state.delivered()
    assert state.resume_token == "after-7"
    assert stage.play(state.batch()) == [8]
    assert stage.opened == [("node-1", ""), ("node-2", "after-7")]


def test_a_watch_with_a_token_starts_at_once() -> None:
    stage = Stage([])
    assert stage.play(watch(stage, "after-3").begin()) == []
    assert stage.opened == []


def test_the_token_covers_only_returned_events() -> None:
    stage = Stage([batch(4, 5)])
    state = watch(stage, "after-3")
    assert stage.play(state.batch()) == [4, 5]
    assert state.resume_token == "after-3"
    state.delivered()
    assert state.resume_token == "after-5"


def test_a_stream_that_the_caller_did_not_wait_for_is_opened_again() -> None:
    stage = Stage([batch(4)])
    state = watch(stage, "after-3")
    flow = state.batch()
    reached = next(flow)
    while not isinstance(reached, OpenStream):
        reached = flow.send(Event(stage.now))
    assert stage.play(state.batch()) == [4]
    assert stage.opened == [("node-1", "after-3")]


def test_events_repeated_by_a_reconnect_are_returned_once() -> None:
    stage = Stage([batch(4, 5), e.Unavailable("lost"), batch(4, 5, 6), batch(6, 7)])
    state = watch(stage, "after-3")
    assert [stage.play(state.batch()) for _ in range(3)] == [[4, 5], [6], [7]]


def test_all_events_of_a_revision_are_returned() -> None:
    first = batch(4)
    second = batch(4)
    second.events[0].type = pb.VERSION_STATE_CHANGED
    stage = Stage([first, second])
    state = watch(stage, "after-3")
    assert [stage.play(state.batch()) for _ in range(2)] == [[4], [4]]


@pytest.mark.parametrize("staleness_s", [None, MAX_LAG.total_seconds() + 1])
def test_a_watch_leaves_a_node_without_quorum_after_its_events(staleness_s: float | None) -> None:
    stage = Stage([batch(4, staleness_s=staleness_s), batch(5)])
    state = watch(stage, "after-3")
    assert stage.play(state.batch()) == [4]
    assert stage.play(state.batch()) == [5]
    assert stage.opened == [("node-1", "after-3"), ("node-2", "after-4")]


def test_a_watch_leaves_a_node_that_knows_no_leader() -> None:
    cut_off = batch(4)
    cut_off.header.node_id = "node-1"
    stage = Stage([cut_off, batch(5)])
    state = watch(stage, "after-3")
    assert [stage.play(state.batch()) for _ in range(2)] == [[4], [5]]
    assert [node for node, _ in stage.opened] == ["node-1", "node-2"]


def test_compacted_history_ends_a_watch_at_once() -> None:
    stage = Stage([e.HistoryCompacted("gone", metadata={"oldest_revision": "90"})])
    with pytest.raises(e.HistoryCompacted) as caught:
        stage.play(watch(stage, "after-3").batch())
    assert caught.value.oldest_revision == 90
    assert len(stage.opened) == 1


def test_a_watch_without_contact_ends_at_its_limit_with_the_last_error() -> None:
    stage = Stage([e.Unavailable("lost")] * 1000)
    with pytest.raises(e.Unavailable):
        stage.play(watch(stage, "after-3", give_up_after=5.0).batch())
    assert 55.0 <= stage.now <= 58.0
    assert {node for node, _ in stage.opened} == set(NODES)


def test_any_contact_restarts_the_time_limit() -> None:
    lost: list[pb.WatchKeysResponse | e.QkmsError] = [e.Unavailable("lost")] * 10
    stage = Stage([*lost, batch(4), *lost, batch(5)], takes=0.2)
    state = watch(stage, "after-3", give_up_after=3.0)
    assert [stage.play(state.batch()) for _ in range(2)] == [[4], [5]]
    assert stage.now > 50.0 + 3.0


def test_the_time_in_which_the_caller_handles_events_does_not_count() -> None:
    stage = Stage([batch(4), e.Unavailable("lost"), batch(5)])
    state = watch(stage, "after-3", give_up_after=60.0)
    assert stage.play(state.batch()) == [4]
    stage.now += 600.0
    assert stage.play(state.batch()) == [5]


def test_a_watch_may_run_forever() -> None:
    lost: list[pb.WatchKeysResponse | e.QkmsError] = [e.Unavailable("lost")] * 500
    stage = Stage([*lost, batch(4)])
    assert stage.play(watch(stage, "after-3", give_up_after=None).batch()) == [4]


@pytest.mark.parametrize("error", [e.RevisionNotReached, e.RootNotReady])
def test_a_watch_does_not_give_up_while_a_cluster_awaits_its_restore(error: type[e.QkmsError]) -> None:
    stage = Stage([*(error("empty") for _ in range(100)), batch(900)], takes=2.0)
    assert stage.play(watch(stage, "after-7").batch()) == [900]


def test_a_witness_alone_is_no_contact() -> None:
    stage = Stage([e.RootNotReady("witness", metadata={"witness": "true"}) for _ in range(100)], takes=2.0)
    with pytest.raises(e.RootNotReady):
        stage.play(watch(stage, "after-7").batch())


def test_a_watch_takes_no_events_from_an_earlier_history() -> None:
    old, new = batch(8), batch(901)
    old.header.node_id = "node-1"
    stage = Stage([old, new])
    stage.shared.token.history = 900
    assert stage.play(watch(stage, "after-7").batch()) == [901]
    assert stage.opened == [("node-1", "after-7"), ("node-2", "after-7")]
