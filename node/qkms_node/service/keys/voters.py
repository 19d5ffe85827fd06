"""Decides which voters must check a staged version, and how long a validation waits for them."""

from qkms_node.consensus.model.replica import Replica
from qkms_node.ledger.keys.staging import quorum
from qkms_node.ledger.sites.topology import get_declaration
from qkms_node.ledger.state import State
from qkms_node.service.ledger.store import LedgerStore


class Voters:
    """The voters that can unwrap a version, which witnesses cannot."""

    def __init__(self, node_id: str, replica: Replica, store: LedgerStore) -> None:
        self._node_id = node_id
        self._replica = replica
        self._store = store

    def list_asked(self) -> tuple[str, ...]:
        """The nodes whose evidence counts for a version staged now."""
        with self._store.view() as state:
            witnesses = get_declaration(state).witnesses
        return tuple(sorted(self._replica.status().configuration.voters.keys() - set(witnesses)))

    def have_reported(self, state: State, key_id: str, number: int) -> bool:
        """Whether enough voters have reported on a staged version, so that its validation need not wait longer.

        Normally that takes a quorum of the version's voters. A cluster with a witness keeps working after it has
        lost a majority of those voters, so there it is enough that all reachable ones have confirmed.
        """
        version = state.versions.get((key_id, number))
        if version is None or version.staging is None or (key_id, number) not in state.unconfirmed:
            return True
        staging = version.staging
        if len(staging.confirmed) >= quorum(staging):
            return True
        reachable = {self._node_id, *self._replica.status().connected}.intersection(staging.voters)
        return bool(get_declaration(state).witnesses) and reachable <= staging.confirmed.keys()
