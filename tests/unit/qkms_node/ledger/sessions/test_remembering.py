"""A session's steps are remembered without its certificates, and a retry still gets the first response."""

import pytest
from msgspec.structs import replace

from ledgers.ledger_world import HOUR_MS, request, seeded
from qkms_node.ledger import commands as c
from qkms_node.ledger.members.cluster_version import RELEASE_0_11, RELEASE_0_12
from qkms_node.ledger.sessions.records import AnswerRecord, OfferRecord
from qkms_node.ledger.store.snapshot import restore, snapshot

OFFER = OfferRecord(b"m" * 1184, b"x" * 32, b"n" * 32)
TAG_BYTES = 15_000  # with the chain of an ML-DSA certificate


def list_steps(offer=OFFER):
    return [
        c.OpenSession(request(principal="alice"), "s1", "bob", 1, offer, 0, HOUR_MS),
        c.AnswerSession(request(principal="bob"), "s1", AnswerRecord(b"c" * 1088, b"y" * 32, b"o" * 32)),
        c.ConfirmSession(request(principal="bob"), "s1", b"b" * TAG_BYTES),
        c.ConfirmSession(request(principal="alice"), "s1", b"a" * TAG_BYTES),
        c.CloseSession(request(principal="bob"), "s1"),
    ]


def at_version(version):
    world = seeded()
    assert world.do(c.RaiseVersion(version)).changed
    return world


@pytest.mark.parametrize("before_upgrade", range(6))
def test_a_retry_gets_the_first_response_also_across_an_upgrade_and_a_snapshot(before_upgrade):
    world = at_version(RELEASE_0_11)
    steps = list_steps()
    first = [world.do(step) for step in steps[:before_upgrade]]
    world.do(c.RaiseVersion(RELEASE_0_12))
    first += [world.do(step) for step in steps[before_upgrade:]]
    assert all(outcome.changed for outcome in first)
    world.state = restore(snapshot(world.state))
    assert [world.do(step) for step in steps] == [replace(outcome, replayed=True) for outcome in first]


@pytest.mark.parametrize(("version", "is_small"), [(RELEASE_0_11, False), (RELEASE_0_12, True)])
def test_the_bulk_is_omitted_only_once_every_node_can_complete_it(version, is_small):
    world = at_version(version)
    for step in list_steps():
        world.do(step)
    assert (world.state.requests.size < 2_500) == is_small


def test_a_retry_is_complete_after_the_session_was_redated():
    world = at_version(RELEASE_0_12)
    steps = list_steps()[:4]
    first = [world.do(step) for step in steps]
    session = world.state.sessions["s1"]
    world.state.sessions["s1"] = replace(session, create_ms=session.create_ms - 1_000)
    assert world.do(steps[-1]).session == first[-1].session


def test_a_late_retry_has_no_effect_and_shows_nothing_of_a_later_session_with_the_same_id():
    world = at_version(RELEASE_0_12)
    steps = list_steps()
    for step in steps:
        world.do(step)
    world.do(c.AdvanceTime(), 2 * HOUR_MS)
    assert not world.state.sessions
    forgotten = [world.do(step) for step in steps]
    assert not world.state.sessions
    assert all(outcome.replayed for outcome in forgotten)
    last = forgotten[-1].session
    assert (last.offer.mlkem_public, last.answer, last.initiator_tag, last.responder_tag) == (b"", None, b"", b"")
    assert all(world.do(step).changed for step in list_steps(replace(OFFER, nonce=b"p" * 32)))
    assert [world.do(step) for step in steps] == forgotten
