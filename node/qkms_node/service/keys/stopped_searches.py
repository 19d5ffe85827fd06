"""Reports the keys whose searches by MAC fail because of one version's state.

Disabling or destroying a searched version is refused. But such a version can also come back from a backup as
SUSPENDED, or be superseded while it is disabled. Each node knows only the searches that it has refused itself.
"""

from qkms.findings import Report
from qkms_node.ledger.keys.usage import find_stopped_search
from qkms_node.service.ledger.store import LedgerStore

MAX_REPORTED = 10


class StoppedSearches:
    """The keys for which this node has last refused a permitted search."""

    def __init__(self, store: LedgerStore) -> None:
        self._store = store
        self._keys: tuple[str, ...] = ()

    def note(self, key_id: str) -> None:
        """Notes a search that a version's state has made fail."""
        if key_id not in self._keys:
            self._keys = (key_id, *self._keys)[:MAX_REPORTED]

    def list_findings(self) -> list[Report]:
        """Returns a finding for each of those keys whose searches would still fail. Any thread may call this."""
        with self._store.view() as state:
            causes = [(key_id, find_stopped_search(state, key_id)) for key_id in sorted(self._keys)]
        return [
            Report(
                "searches-fail",
                f"searches with keys/{key_id} fail, because its version {cause.version} is {cause.state.name}",
                f"keys/{key_id}",
            )
            for key_id, cause in causes
            if cause is not None
        ]
