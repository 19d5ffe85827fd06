"""Recognises responses and refusals from a state older than the client has seen. Another node may serve. Pure."""

from datetime import timedelta

from qkms.batchable import EMPTY_AT_REVISION, REFUSED_AT_REVISION
from qkms.v1 import common_pb2
from qkms_client.codec import mapping
from qkms_client.errors import QkmsError, RevisionNotReached

MAX_LAG = timedelta(seconds=15)


class OtherHistory(RevisionNotReached):
    """The node is in another history than the client has seen.

    It will not catch up in a moment, so the client backs off as after a failure.
    """


def explain_earlier_history(endpoint: str, history: int) -> QkmsError:
    """The error for a response from a history before `history`."""
    return OtherHistory(
        f"{endpoint} is not in the history {history}, which this client has seen; a node from before "
        "a restore or continue-alone must be stopped; if that history was a drill or a mistake, restart the client"
    )


def unless_emptied(error: QkmsError, seen: int) -> QkmsError:
    """Returns the error, or a retryable one if a cluster without keys has taken the place of the known one."""
    revision = error.metadata.get(EMPTY_AT_REVISION, "")
    if not revision.isdecimal() or int(revision) >= seen:
        return error
    return OtherHistory(
        f"the cluster has no keys, and is at revision {revision}, older than {seen}, which this client has seen; "
        "it may be waiting for a restore"
    )


def unless_outdated(error: QkmsError, seen: int) -> QkmsError:
    """Returns the error, or a retryable one if the node decided on an older revision than the client has seen."""
    revision = error.metadata.get(REFUSED_AT_REVISION, "")
    if not revision.isdecimal() or int(revision) >= seen:
        return error
    return RevisionNotReached(
        f"the node refused with {error.reason} at revision {revision}, older than {seen}, which this client has "
        "seen"
    )


def is_cut_off(header: common_pb2.ResponseHeader) -> bool:
    """Whether the responding node has lost contact with the quorum, so that its ledger may be outdated."""
    if header.node_id and not header.leader_known:
        return True
    return not header.HasField("staleness") or mapping.length(header.staleness) > MAX_LAG
