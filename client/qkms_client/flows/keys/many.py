"""Lists the keys of a selection, and keeps the account of a run that changes them."""

from dataclasses import dataclass, field

from qkms.approvals import SETTING
from qkms.v1 import key_pb2 as pb
from qkms_client import errors as e
from qkms_client.codec import decode
from qkms_client.flows.keys.lifecycle import key_filter, key_page, rotate_key
from qkms_client.flows.keys.selection import is_overdue
from qkms_client.flows.repeats import call_or_replay
from qkms_client.transport.calls.call import SharedState
from qkms_client.transport.flow import Flow
from qkms_client.types import Key
from qkms_client.types.selection import KeyResult, KeySelection, SelectionResult

PAGE_SIZE = 500
IN_FLIGHT = 16
"""The keys that are changed at once. They share the cluster's syncs, and leave a node's slots to other callers."""

_OUTAGES = (e.Unavailable, e.NoQuorum, e.NotCommitted, e.OutcomeUnknown, e.DeadlineExceeded, e.RootNotReady)


def select_page(
    shared: SharedState, selection: KeySelection, token: str, timeout: float | None
) -> Flow[tuple[list[Key], str | None]]:
    """Returns the selected keys of one page, and the token of the next page, or None after the last."""
    passing = key_filter(selection.labels, None, selection.prefix or "", None)
    keys, token = yield from key_page(shared, token, PAGE_SIZE, None, timeout, passing)
    return [key for key in keys if _is_selected(selection, key)], token or None


def rotate_listed(
    shared: SharedState, key: Key, request_id: str, timeout: float | None, *, immediately: bool
) -> Flow[Key]:
    """Like `rotate_key`, but first tries the primary version of the listing, which saves a read."""
    if not key.primary_version:
        raise e.NoPrimaryVersion(f"{key.name} has no version yet, so there is none to replace")
    request = pb.RotateKeyRequest(
        request_id=request_id, name=key.name, expected_primary_version=key.primary_version, immediately=immediately
    )
    try:
        response = yield from call_or_replay(
            shared, request, pb.RotateKeyResponse, "expected_primary_version", timeout
        )
    except e.VersionConflict:
        return (yield from rotate_key(shared, key, request_id, None, timeout, immediately=immediately)).key
    shared.token.saw(response.key.revision)
    return decode.key(response.key, decode.header(response.header), response.replayed)


def _is_selected(selection: KeySelection, key: Key) -> bool:
    is_among = selection.among is None or key.key_id in selection.among
    return is_among and key.erase_time is None and (not selection.overdue or is_overdue(key))


@dataclass
class Run:
    """The results of a run so far.

    Attributes:
        stopped_by: The error after which no further key is tried. That is a missing approval, or an outage, in
            which every key would wait for its time limit.
    """

    request_id: str
    stopped_by: e.QkmsError | None = None
    _done: int = 0
    _failures: dict[str, e.QkmsError] = field(default_factory=dict)
    _outages_in_a_row: int = 0

    def add(self, result: KeyResult) -> None:
        """Counts the result of one key."""
        error = result.error
        self._outages_in_a_row = self._outages_in_a_row + 1 if isinstance(error, _OUTAGES) else 0
        if error is None:
            self._done += 1
            return
        self._failures[result.key.key_id] = error.with_traceback(None)
        if error.metadata.get("rule") == SETTING or self._outages_in_a_row > IN_FLIGHT:
            self.stopped_by = self.stopped_by or error

    def finish(self) -> SelectionResult:
        """Returns the result, or raises the error that has stopped the run."""
        if self.stopped_by is not None:
            self.stopped_by.request_id = self.request_id
            raise self.stopped_by
        if not self._done and not self._failures:
            raise e.KeyNotFound("no key that you may list matches the selection")
        return SelectionResult(self.request_id, self._done, self._failures)
