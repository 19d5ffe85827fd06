"""Both ends of a session through a relay that the test controls, honest or not.

An altered message must never lead to a session.
"""

from typing import Any
from uuid import uuid4

import pytest

from qkms.crypto.kem import HybridPrivateKey
from qkms.v1 import session_pb2 as pb
from qkms_client import Grade, PendingSession
from qkms_client import errors as e
from sdk_rigs.session_relay import LEDGER, PAYMENTS, Alter, Relay, both, joining, opening, play


@pytest.mark.parametrize("lost_answers", range(8))
def test_both_ends_get_the_same_keys_despite_lost_responses(lost_answers: int) -> None:
    initiator, responder = both(Relay(lost_answers=lost_answers))
    assert initiator.result is not None
    assert responder.result is not None
    assert initiator.result.fingerprint() == responder.result.fingerprint()
    assert initiator.result.send_key() == responder.result.receive_key()
    assert initiator.result.receive_key() == responder.result.send_key()
    assert (initiator.result.peer, responder.result.peer) == (LEDGER, PAYMENTS)
    assert initiator.result.grade is Grade.QKD_PQC
    assert initiator.result.root_epoch == 2


def test_the_responder_may_start_first_and_the_id_is_announced_once_joinable() -> None:
    relay = Relay()
    told = []
    identifier = uuid4()
    responder = joining(PendingSession(identifier))
    for _ in range(20):
        responder.turn(relay)
    assert not responder.over
    initiator = opening(PendingSession(identifier), announce=lambda s: told.append((s, relay.session is not None)))
    play(relay, initiator, responder)
    assert responder.result is not None
    assert told == [(str(identifier), True)]


def swapped_offer(session: pb.Session, caller: str) -> None:
    """A man in the middle offers the responder his own key."""
    if caller == LEDGER:
        mine = HybridPrivateKey.generate().public
        session.offer.mlkem_public_key = mine.mlkem
        session.offer.x25519_public_key = mine.x25519


def other_answer(session: pb.Session, caller: str) -> None:
    if caller == PAYMENTS and session.HasField("answer"):
        session.answer.nonce = bytes(32)


def flipped_ciphertext(session: pb.Session, caller: str) -> None:
    if caller == PAYMENTS and session.HasField("answer"):
        changed = bytearray(session.answer.mlkem_ciphertext)
        changed[7] ^= 1
        session.answer.mlkem_ciphertext = bytes(changed)


def small_order_point(session: pb.Session, caller: str) -> None:
    if caller == LEDGER:
        session.offer.x25519_public_key = bytes(32)


def other_key_ids(session: pb.Session, caller: str) -> None:
    """The relay claims the QKD keys of another epoch, which has a different psk."""
    if caller == PAYMENTS:
        session.qkd_key_ids[:] = ["a", "c"]


def other_epoch(session: pb.Session, caller: str) -> None:
    if caller == LEDGER:
        session.root_epoch = 9


def reflected_tag(session: pb.Session, caller: str) -> None:
    """The relay returns the responder's own tag as the peer's."""
    if caller == LEDGER and session.responder_tag:
        session.initiator_tag = session.responder_tag


def empty_offer(session: pb.Session, caller: str) -> None:
    if caller == LEDGER:
        session.offer.mlkem_public_key = b""


@pytest.mark.parametrize(
    "alter",
    [
        swapped_offer,
        other_answer,
        flipped_ciphertext,
        small_order_point,
        other_key_ids,
        other_epoch,
        reflected_tag,
        empty_offer,
    ],
)
def test_altered_messages_never_lead_to_a_session(alter: Alter) -> None:
    initiator, responder = both(Relay(alter=alter))
    assert responder.result is None
    # If only the responder's last message is altered, the initiator has already received a valid tag.
    assert initiator.result is None or alter is reflected_tag
    ended = {type(end.error) for end in (initiator, responder) if end.error is not None}
    assert e.SessionRejected in ended
    assert ended <= {e.SessionRejected, e.SessionNotEstablished}


def test_ends_with_different_psks_reject_each_other() -> None:
    """Recorded ML-KEM and X25519 secrets are not enough without the psk of the root."""
    initiator, responder = both(Relay(psks=(bytes(32), b"\1" * 32)))
    assert type(initiator.error) is e.SessionRejected
    # The initiator sends no tag to a peer that it rejects.
    assert type(responder.error) is e.SessionNotEstablished


@pytest.mark.parametrize(
    ("field", "value", "who"),
    [
        ("responder", "spiffe://qkms.dev/service/mallory", "initiator"),
        ("initiator", "spiffe://qkms.dev/service/mallory", "responder"),
        ("name", "sessions/6f1c1a34-9d7e-4c55-8a3e-0f7d2f8f3b11", "responder"),
        ("suite", 0, "responder"),
    ],
)
def test_a_different_session_than_requested_is_rejected(field: str, value: Any, who: str) -> None:
    def alter(session: pb.Session, caller: str) -> None:
        if caller == (PAYMENTS if who == "initiator" else LEDGER):
            setattr(session, field, value)

    initiator, responder = both(Relay(alter=alter))
    assert type((initiator if who == "initiator" else responder).error) is e.SessionRejected


def test_a_responder_that_expects_another_initiator_does_not_answer() -> None:
    relay = Relay()
    identifier = uuid4()
    play(
        relay,
        opening(PendingSession(identifier), timeout=2.0),
        responder := joining(PendingSession(identifier), initiator="spiffe://qkms.dev/service/mallory"),
    )
    assert type(responder.error) is e.SessionRejected
    assert relay.session is not None
    assert not relay.session.HasField("answer")


def test_a_lower_grade_than_required_is_rejected_by_either_end() -> None:
    identifier = uuid4()
    ends = play(
        Relay(grade=Grade.PQC),
        opening(PendingSession(identifier), required_grade=Grade.QKD_PQC, timeout=5.0),
        joining(PendingSession(identifier), required_grade=Grade.QKD, timeout=5.0),
    )
    assert type(ends[1].error) is e.SessionRejected
    assert "QKD is required" in str(ends[1].error)
    assert ends[0].result is None


def test_an_end_without_a_peer_times_out_and_can_resume_with_its_pending_session() -> None:
    relay = Relay()
    pending = PendingSession()
    (alone,) = play(relay, opening(pending, timeout=3.0))
    assert type(alone.error) is e.SessionNotEstablished
    assert "has not joined" in str(alone.error)
    assert alone.now <= 3.5
    again, joined = play(relay, opening(pending), joining(PendingSession(pending.session_id)))
    assert again.result is not None
    assert joined.result is not None
    assert again.result.fingerprint() == joined.result.fingerprint()


def test_a_retried_join_reports_no_other_initiator_than_the_one_that_has_signed() -> None:
    relay = Relay()
    offered = PendingSession()
    answered = PendingSession(offered.session_id)
    play(relay, opening(offered, timeout=1.0))
    play(relay, joining(answered, initiator="*", timeout=1.0))
    play(relay, opening(offered))
    assert relay.session is not None
    relay.session.initiator = "spiffe://qkms.dev/service/treasury"
    (deceived,) = play(relay, joining(answered, initiator="*"))
    assert type(deceived.error) is e.SessionRejected
    relay.session.initiator = PAYMENTS
    (again,) = play(relay, joining(answered, initiator="*"))
    assert again.result is not None
    assert (again.result.initiator, again.result.authenticated) == (PAYMENTS, True)


def test_a_fresh_offer_for_a_session_that_exists_is_refused() -> None:
    relay = Relay()
    identifier = uuid4()
    play(relay, opening(PendingSession(identifier), timeout=1.0))
    (again,) = play(relay, opening(PendingSession(identifier), timeout=1.0))
    assert type(again.error) is e.SessionExists


def test_a_closed_session_ends_the_wait() -> None:
    def closed(session: pb.Session, _caller: str) -> None:
        session.state = pb.CLOSED

    (end,) = play(Relay(alter=closed), opening(PendingSession()))
    assert type(end.error) is e.SessionNotEstablished
    assert end.error.metadata == {"state": "CLOSED"}


def test_a_session_confirmed_and_closed_between_two_polls_is_established() -> None:
    relay = Relay()
    identifier = uuid4()
    initiator = opening(PendingSession(identifier))
    responder = joining(PendingSession(identifier))
    while not initiator.over:
        initiator.turn(relay)
        if relay.session is None or not relay.session.responder_tag:
            responder.turn(relay)
    assert not responder.over
    relay.close()
    play(relay, responder)
    assert initiator.result is not None
    assert responder.result is not None
    assert responder.result.fingerprint() == initiator.result.fingerprint()


@pytest.mark.parametrize("cut_off", [PAYMENTS, LEDGER])
def test_an_interrupted_end_can_retry_its_call_after_the_peer_has_closed(cut_off: str) -> None:
    relay = Relay()
    identifier = uuid4()
    ends = {PAYMENTS: opening, LEDGER: joining}
    pending = {name: PendingSession(identifier) for name in ends}
    running = {name: make(pending[name]) for name, make in ends.items()}
    while not relay.session or not (relay.session.initiator_tag and relay.session.responder_tag):
        for end in running.values():
            end.turn(relay)
    other = running[LEDGER if cut_off == PAYMENTS else PAYMENTS]
    play(relay, other)
    relay.close()
    assert relay.session is not None
    relay.session.root_epoch += 1
    (deceived,) = play(relay, ends[cut_off](pending[cut_off]))
    assert type(deceived.error) is e.SessionRejected
    relay.session.root_epoch -= 1
    (again,) = play(relay, ends[cut_off](pending[cut_off]))
    assert other.result is not None
    assert again.result is not None, again.error
    assert again.result.fingerprint() == other.result.fingerprint()


def test_a_session_closed_before_both_confirmed_is_not_established() -> None:
    relay = Relay()
    identifier = uuid4()
    initiator = opening(PendingSession(identifier))
    responder = joining(PendingSession(identifier))
    while not relay.session or not relay.session.responder_tag:
        initiator.turn(relay)
        responder.turn(relay)
    relay.close()
    play(relay, responder)
    assert isinstance(responder.error, e.SessionNotEstablished)


def test_a_pending_session_works_for_one_end_and_hides_its_keys() -> None:
    pending = PendingSession()
    pending.initiator()
    with pytest.raises(ValueError, match="create another one"):
        pending.responder(pending.initiator().offer)
    assert "redacted" in repr(pending)
    with pytest.raises(TypeError, match="cannot be pickled"):
        pending.__reduce__()
