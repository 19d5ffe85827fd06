"""Consistency levels and the revision token."""

from datetime import timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from qkms.v1 import common_pb2
from qkms_client.consistency import STALE_OK, at_least, bounded, linearizable
from qkms_client.transport.methods import Freshness, RevisionToken


def test_levels_on_the_wire() -> None:
    assert linearizable().message().level == common_pb2.LINEARIZABLE
    assert STALE_OK.message().level == common_pb2.STALE_OK
    assert at_least(7).message() == common_pb2.Consistency(level=common_pb2.AT_LEAST, revision=7)
    message = bounded(timedelta(milliseconds=1500)).message()
    assert message.level == common_pb2.BOUNDED
    assert message.max_staleness.ToTimedelta() == timedelta(milliseconds=1500)


@pytest.mark.parametrize("revision", [0, -1])
def test_revisions_begin_at_one(revision: int) -> None:
    with pytest.raises(ValueError, match="must be from 1"):
        at_least(revision)


@pytest.mark.parametrize("seconds", [0, -1])
def test_a_bound_is_positive(seconds: int) -> None:
    with pytest.raises(ValueError, match="positive"):
        bounded(timedelta(seconds=seconds))


@given(st.lists(st.integers(0, 2**63), max_size=20))
def test_the_token_is_the_highest_revision_seen(revisions: list[int]) -> None:
    token = RevisionToken()
    for revision in revisions:
        token.saw(revision)
    assert token.revision == max(revisions, default=0)


def test_a_metadata_read_carries_the_token_unless_asked_otherwise() -> None:
    token = RevisionToken(12)
    assert token.consistency(None, Freshness.SEEN) == at_least(12)
    assert token.consistency(STALE_OK, Freshness.SEEN) == STALE_OK


def test_before_the_first_response_there_is_no_token() -> None:
    assert RevisionToken().consistency(None, Freshness.SEEN) is None


def test_using_keys_keeps_the_keys_own_staleness_bound() -> None:
    """AT_LEAST instead would let a partitioned node keep using a revoked version."""
    assert RevisionToken(12).consistency(None, Freshness.CHECKED) is None


def test_a_stale_response_is_detected_unless_the_caller_allowed_it() -> None:
    token = RevisionToken(12)
    assert token.too_old(11, None, Freshness.CHECKED)
    assert not token.too_old(12, None, Freshness.CHECKED)
    assert not token.too_old(11, STALE_OK, Freshness.CHECKED)
    assert not token.too_old(11, None, Freshness.OWN)
