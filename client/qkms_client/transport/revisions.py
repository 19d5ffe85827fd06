"""Session guarantees: read your writes, and monotonic reads.

The token is the highest ledger revision in any answer. Reads without an explicit
consistency send it, so that they see the client's own writes and never go back
in time, whichever node answers. Pure.
"""

from qkms_client.consistency import Consistency, at_least
from qkms_client.transport.methods import Fresh


class RevisionToken:
    """The highest revision seen; never decreases."""

    def __init__(self, revision: int = 0) -> None:
        self._revision = revision

    @property
    def revision(self) -> int:
        """The highest revision seen, 0 before the first answer."""
        return self._revision

    def saw(self, revision: int) -> None:
        """Records an answer's revision."""
        self._revision = max(self._revision, revision)

    def consistency(self, asked: Consistency | None, fresh: Fresh) -> Consistency | None:
        """The consistency to send: the requested one, else the default; None: the method's own."""
        if asked is not None:
            return asked
        if fresh is Fresh.SEEN and self._revision:
            return at_least(self._revision)
        return None

    def too_old(self, revision: int, asked: Consistency | None, fresh: Fresh) -> bool:
        """Whether an answer from `revision` goes back in time without the caller having allowed that."""
        return asked is None and fresh is Fresh.CHECKED and revision < self._revision
