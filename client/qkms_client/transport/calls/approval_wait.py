"""Decides how long a call waits for a second person. The call meanwhile repeats its request at the same node."""

from collections.abc import Callable
from dataclasses import dataclass

from qkms_client.errors import ApprovalRequired, QkmsError

POLL_S = 2.0


@dataclass
class ApprovalWait:
    """The wait of one call. `announce` gets each id to approve: a node that has restarted gives a new one."""

    announce: Callable[[str], object]
    limit_s: float
    _announced: str = ""
    _end: float = 0.0

    def goes_on(self, error: QkmsError, now: float) -> bool:
        """Whether to send the request again after POLL_S."""
        if not isinstance(error, ApprovalRequired):
            return False
        if not self._announced:
            self._end = now + self.limit_s
        elif now >= self._end:
            error.message = f"nobody has approved {self._announced} within {self.limit_s:g} seconds"
            error.advice = "try again when an approver is ready"
            return False
        if error.approval_id != self._announced:
            self._announced = error.approval_id
            self.announce(error.approval_id)
        return True
