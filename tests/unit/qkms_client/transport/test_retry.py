"""The meaning of a failed attempt, for each reason code."""

import pytest

from qkms.v1 import key_pb2 as pb
from qkms_client import errors as e
from qkms_client.transport.failures.retry import Verdict, build_outcome_unknown, settles, verdict
from qkms_client.transport.failures.status import NotSent

REQUEST = "7f1c6d52-2b43-4d5f-8a86-0b1f5a5d9f01"

NOT_APPLIED = {
    "NO_QUORUM",
    "NOT_COMMITTED",
    "ROOT_NOT_READY",
    "SEALED",
    "TOO_STALE",
    "NOT_FOUNDED",
    "RESOURCE_EXHAUSTED",
    "REVISION_NOT_REACHED",
    "RATE_LIMITED",
    "AUDIT_UNAVAILABLE",
    "BATCH_FULL",
    "ISSUER_UNAVAILABLE",
}
# A node that shuts down may already have proposed the command.
UNKNOWN = {"OUTCOME_UNKNOWN", "UNAVAILABLE", "DEADLINE_EXCEEDED", "SHUTTING_DOWN"}


@pytest.mark.parametrize("reason", sorted(e.BY_REASON))
def test_every_reason_has_its_verdict(reason: str) -> None:
    expected = (
        Verdict.NOT_APPLIED if reason in NOT_APPLIED else Verdict.UNKNOWN if reason in UNKNOWN else Verdict.REFUSED
    )
    assert verdict(e.BY_REASON[reason]("text")) is expected


def test_unsent_requests_have_no_effect() -> None:
    assert verdict(NotSent("no connection")) is Verdict.NOT_APPLIED


def test_an_unknown_reason_is_a_refusal_but_settles_no_earlier_attempt() -> None:
    error = e.QkmsError("text", reason="OF_A_LATER_SERVER")
    assert verdict(error) is Verdict.REFUSED
    assert not settles(error)


@pytest.mark.parametrize("blind", [e.PermissionDenied("no"), e.InternalError("incident 1")])
def test_a_refusal_from_outside_the_ledger_does_not_settle_an_earlier_attempt(blind: e.QkmsError) -> None:
    assert not settles(blind)


@pytest.mark.parametrize("kind", [e.RotationPending, e.VersionIsPrimary, e.PolicyExists, e.MemberNotFound])
def test_an_obstacle_that_can_vanish_settles_nothing(kind) -> None:
    assert not settles(kind("no"))


@pytest.mark.parametrize("kind", [e.VersionConflict, e.EpochConflict, e.TopologyConflict])
def test_a_conflict_settles_only_if_the_expected_number_has_passed(kind) -> None:
    assert settles(kind("no", metadata={"expected": "9", "actual": "10"}))
    assert not settles(kind("no", metadata={"expected": "10", "actual": "9"}))
    assert not settles(kind("no"))


PASSED = {"expected": "9", "actual": "10"}


@pytest.mark.parametrize(
    ("kind", "metadata", "sent", "is_final"),
    [
        (e.KeyExists, {"permanent": "true"}, pb.ImportKeyRequest(), True),
        (e.KeyExists, {"permanent": "false"}, pb.CreateKeyRequest(), False),
        (e.KeyExists, {"permanent": "true"}, pb.CreateKeyRequest(), True),
        (e.KeyExists, {}, pb.ImportKeyRequest(), False),
        (e.KeyDeleted, {}, pb.RotateKeyRequest(), True),
        (e.AlgorithmUnsuitable, {}, pb.CreateKeyRequest(), True),
        (e.EtagMismatch, PASSED, pb.DeleteKeyRequest(etag="9"), True),
        (e.EtagMismatch, PASSED, pb.UpdateKeyRequest(key=pb.Key(etag="9")), True),
        (e.EtagMismatch, PASSED, pb.UpdateKeyRequest(), False),
        (e.EtagMismatch, {"expected": "9", "actual": "8"}, pb.DeleteKeyRequest(etag="9"), False),
        (e.IllegalTransition, {"state": "DESTROYED"}, pb.RestoreVersionRequest(), True),
        (e.IllegalTransition, {"state": "COMPROMISED"}, pb.EnableVersionRequest(), True),
        (e.IllegalTransition, {"state": "COMPROMISED"}, pb.RestoreVersionRequest(), False),
        (e.IllegalTransition, {"state": "DESTROY_SCHEDULED"}, pb.EnableVersionRequest(), False),
    ],
)
def test_a_refusal_settles_if_its_cause_stays(kind, metadata, sent, is_final):
    assert settles(kind("no", metadata=metadata), sent) is is_final


def test_an_id_that_another_request_has_taken_settles_an_earlier_attempt() -> None:
    assert settles(e.RequestIdReused("no"))


def test_an_unknown_outcome_names_the_request_to_retry() -> None:
    error = build_outcome_unknown(REQUEST, "RotateKey", e.Unavailable("lost", retry_after=0.5))
    assert error.request_id == REQUEST
    assert error.metadata["request_id"] == REQUEST
    assert REQUEST in str(error)
    assert error.retry_after == 0.5
