"""The choice of the next node; every node is asked eventually."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from qkms_client.transport.members.node import Nodes
from qkms_client.transport.members.routing import DEMOTED_S, FIRST_BACKOFF_S, MAX_BACKOFF_S, Router

NODES = ("node-1", "node-2", "node-3")


def router() -> Router:
    return Router(Nodes(dict.fromkeys(NODES, "host:1")))


def test_a_node_that_is_gone_leaves_nothing_behind_and_is_not_retried_without_a_pause():
    routes = router()
    routes.record_failure("node-1", 0.0, 0.0, spread=0.0, retry_after=1.0)
    routes.nodes.update({"node-2": "host:1"})
    routes.record_failure("node-1", 0.0, 0.0, spread=0.0)
    assert routes.choose(5.0, mutation=False, only="node-1").wait == FIRST_BACKOFF_S
    routes.nodes.update({"node-1": "host:1"})
    assert routes.choose(0.0, mutation=False, only="node-1").wait == 0


def test_a_client_that_waits_for_its_login_uses_no_node():
    assert Router(Nodes({})).list_used(0.0) == set()


def test_a_mutation_prefers_the_leader_and_a_read_does_not() -> None:
    routes = router()
    routes.record_leader("node-3", 5)
    assert routes.choose(0.0, mutation=True).endpoint == "node-3"
    assert routes.choose(0.0, mutation=False).endpoint == "node-1"


def test_a_failed_leader_is_not_asked_first() -> None:
    routes = router()
    routes.record_leader("node-3", 5)
    routes.record_failure("node-3", 0.0, 0.0, spread=0.0)
    assert routes.choose(0.0, mutation=True).endpoint == "node-1"


def test_a_lost_leader_is_forgotten_until_named_again() -> None:
    routes = router()
    routes.record_leader("node-3", 5)
    routes.forget_leader("node-3")
    assert routes._leader is None
    routes.record_leader("node-2", 6)
    assert routes.choose(0.0, mutation=True).endpoint == "node-2"


def test_an_older_term_is_ignored() -> None:
    """A node without a quorum still names the last leader that it knew."""
    routes = router()
    routes.record_leader("node-2", 6)
    routes.record_leader("node-3", 5)
    assert routes._leader == "node-2"


def test_a_leader_outside_the_profile_is_never_dialled() -> None:
    routes = router()
    routes.record_leader("stranger", 9)
    assert routes._leader is None
    assert routes.choose(0.0, mutation=True).endpoint in NODES


def test_back_off_grows_up_to_its_limit_and_success_ends_it() -> None:
    routes = Router(Nodes(dict.fromkeys(["only"], "host:1")))
    waits = []
    for _ in range(12):
        routes.record_failure("only", 0.0, 0.0, spread=0.0)
        waits.append(routes.choose(0.0, mutation=False).wait)
    assert waits[0] == pytest.approx(FIRST_BACKOFF_S)
    assert waits == sorted(waits)
    assert waits[-1] == pytest.approx(MAX_BACKOFF_S)
    routes.record_response("only", 0.0, 0.1)
    assert routes.choose(0.1, mutation=False).wait == 0.0


def test_a_nodes_retry_delay_is_honoured_up_to_a_limit() -> None:
    routes = Router(Nodes(dict.fromkeys(["only"], "host:1")))
    routes.record_failure("only", 0.0, 0.0, spread=0.0, retry_after=1.0)
    assert routes.choose(0.0, mutation=False).wait == pytest.approx(1.0)
    routes.record_failure("only", 0.0, 0.0, spread=0.0, retry_after=3600.0)
    assert routes.choose(0.0, mutation=False).wait == pytest.approx(MAX_BACKOFF_S)


@given(st.lists(st.tuples(st.sampled_from(NODES), st.booleans(), st.floats(0, 1), st.floats(0, 5)), max_size=40))
def test_every_choice_is_a_node_of_the_profile_with_a_bounded_wait(
    history: list[tuple[str, bool, float, float]],
) -> None:
    routes = router()
    now = 0.0
    for node, good, spread, passed in history:
        now += passed
        if good:
            routes.record_response(node, now, now)
        else:
            routes.record_failure(node, now, now, spread=spread)
        for mutation in (False, True):
            choice = routes.choose(now, mutation=mutation)
            assert choice.endpoint in NODES
            assert 0.0 <= choice.wait <= MAX_BACKOFF_S


@given(st.floats(0, 1))
def test_all_nodes_are_asked_when_each_fails(spread: float) -> None:
    routes = router()
    asked = []
    for _ in NODES:
        choice = routes.choose(0.0, mutation=False)
        asked.append(choice.endpoint)
        routes.record_failure(choice.endpoint, 0.0, 0.0, spread=spread)
    assert sorted(asked) == sorted(NODES)


def test_one_call_tries_a_failed_node_again_before_the_others_follow() -> None:
    routes = router()
    routes.record_failure("node-1", 0.0, 0.0, spread=0.0)
    assert routes.choose(DEMOTED_S - 1, mutation=False).endpoint == "node-2"
    now = DEMOTED_S + 1
    assert [routes.choose(now, mutation=False).endpoint for _ in range(3)] == ["node-1", "node-2", "node-2"]
    routes.record_response("node-1", now, now + 0.01)
    assert routes.choose(now + 0.01, mutation=False).endpoint == "node-1"


def test_a_node_that_keeps_responding_slowly_is_left_until_it_is_healthy() -> None:
    routes = router()
    now = 100.0
    while routes.choose(now, mutation=False).endpoint == "node-1":
        routes.record_response("node-1", now, now + 1, 50.0)
        now += 1
    assert now == 102.0  # One slow answer may be chance.
    now += DEMOTED_S
    assert routes.choose(now, mutation=False).endpoint == "node-1"
    routes.record_response("node-1", now, now + 1, 50.0)
    assert routes.choose(now + 1, mutation=False).endpoint == "node-2"
    now += DEMOTED_S + 1
    routes.record_response(routes.choose(now, mutation=False).endpoint, now, now, 1.0)
    assert routes.choose(now, mutation=False).endpoint == "node-1"


def test_a_slow_leader_is_not_asked_first() -> None:
    routes = router()
    routes.record_leader("node-3", 5)
    for now in (1.0, 2.0):
        routes.record_response("node-3", now, now, 50.0)
    assert routes._leader == "node-3"
    assert routes.choose(2.0, mutation=True).endpoint == "node-1"


def test_the_least_slow_node_is_asked_while_none_is_well() -> None:
    routes = router()
    for node, slowness in zip(NODES, (4.0, 2.5, 3.0), strict=True):
        for now in range(10):
            routes.record_response(node, now, now, slowness)
    assert routes.choose(9.0, mutation=False).endpoint == "node-2"


def test_a_response_to_an_earlier_call_does_not_clear_a_failed_node() -> None:
    routes = router()
    routes.record_failure("node-1", 5.0, 5.0, spread=0.0)
    routes.record_response("node-1", 4.0, 6.0)
    assert routes.choose(6.0, mutation=False).endpoint == "node-2"


def test_calls_that_fail_together_count_once() -> None:
    routes = Router(Nodes(dict.fromkeys(["only"], "host:1")))
    for _ in range(50):
        routes.record_failure("only", 1.0, 2.0, spread=0.0)
    assert routes.choose(2.0, mutation=False).wait == pytest.approx(FIRST_BACKOFF_S)


def test_a_node_that_hangs_is_left_at_once_but_not_one_that_serves_other_calls() -> None:
    routes = router()
    routes.record_response("node-1", 1.0, 1.5)
    routes.record_timeout("node-1", 1.0, 1.9)
    assert routes.choose(2.0, mutation=False).endpoint == "node-1"
    routes.record_timeout("node-1", 2.0, 3.0)
    assert routes.choose(3.0, mutation=False).endpoint == "node-2"


def test_a_node_that_hangs_is_asked_last_while_all_are_slow() -> None:
    routes = router()
    now = 10.0
    routes.record_timeout("node-1", now, now)
    for _ in range(50):
        now += 0.1
        endpoint = routes.choose(now, mutation=False).endpoint
        assert endpoint != "node-1"
        routes.record_response(endpoint, now, now, 3.0)


@given(st.lists(st.tuples(st.integers(0, 2), st.floats(0, 20)), max_size=60), st.integers(0, 2))
def test_a_dead_node_costs_one_call_in_each_period(calls: list[tuple[int, float]], dead: int) -> None:
    """`calls`: how many others are under way when the next one is made, and the time until then."""
    routes = router()
    now = 0.0
    tried = []
    routes.record_failure(NODES[dead], now, now, spread=0.0)
    for others, passed in calls:
        now += passed
        chosen = [routes.choose(now, mutation=False).endpoint for _ in range(others + 1)]
        for endpoint in chosen:
            if endpoint == NODES[dead]:
                tried.append(now)
                routes.record_failure(endpoint, now, now, spread=0.0)
            else:
                routes.record_response(endpoint, now, now)
    periods = [later - earlier for earlier, later in zip([0.0, *tried], tried, strict=False)]
    assert all(period > DEMOTED_S - 1e-9 for period in periods)  # sums of times are rounded


def test_others_are_waited_for_a_moment_rather_than_a_silent_node_asked() -> None:
    routes = router()
    routes.record_timeout("node-1", 1.0, 2.0)
    for node in ("node-2", "node-3"):
        routes.record_failure(node, 2.0, 2.0, spread=0.0)
    assert routes.choose(2.0, mutation=False).endpoint == "node-2"
    for node in ("node-2", "node-3"):
        routes.record_failure(node, 2.1, 2.1, spread=0.0, retry_after=1.0)
    assert routes.choose(2.1, mutation=False).endpoint == "node-1"


@pytest.mark.parametrize(
    ("seconds", "near", "expected"),
    [
        ((0.6, 0.6, 0.01), 3, "1122333333"),
        ((0.6, 0.5, 0.6), 3, "1122333333"),
        ((0.2, 0.6, 0.6), 3, "1122331111"),
        ((0.6, 0.6, 0.01), 2, "1122222222"),
        ((0.05, 0.01, 0.01), 3, "1111111111"),
    ],
)
def test_slow_reads_move_to_a_much_quicker_near_node_and_stay_there(seconds, near, expected):
    routes = router()
    routes.arrange(NODES, near)
    asked = ""
    for now in range(10):
        node = routes.choose(now, mutation=False).endpoint
        routes.record_read(node, seconds[NODES.index(node)], now)
        asked += node[-1]
    assert asked == expected


def test_a_failed_node_is_no_reason_to_leave_the_quickest_one():
    routes = router()
    routes.arrange(NODES, 3)
    routes.record_failure(NODES[2], 0, 0, spread=0)
    asked = ""
    for now in range(10):
        node = routes.choose(now, mutation=False).endpoint
        routes.record_read(node, 0.12 if node == NODES[0] else 1.0, now)
        asked += node[-1]
    assert asked == "1122111111"
