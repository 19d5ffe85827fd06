"""Knows which nodes are witnesses, for the parts that must not trust them; and lets an operator trust one."""

import asyncio
from collections.abc import Iterator
from contextlib import suppress

import structlog

from qkms.findings import Report
from qkms.sentences import Text
from qkms_node.access.guard import Guard
from qkms_node.config.node import Config
from qkms_node.consensus.model.replica import Replica
from qkms_node.errors import QkmsError
from qkms_node.pki.csr import node_uri
from qkms_node.service.cluster.members import Members
from qkms_node.service.ledger.store import LedgerStore

log = structlog.get_logger(__name__)

TAKE_OVER_S = 5.0
POLL_S = 0.05
HAS_CA = Text(
    "this witness has a CA, with which anyone who has its files can issue any certificate",
    "revoke and delete that CA (docs/operate/certificates.md#a-compromised-signing-node)",
)


class Witnesses:
    """The witnesses of this cluster, as this node knows them."""

    def __init__(
        self, config: Config, guard: Guard, members: Members, replica: Replica, store: LedgerStore
    ) -> None:
        self._node_id = config.node.id
        self._guard = guard
        self._members = members
        self._replica = replica
        self._store = store
        self._nodes = node_uri(config.tls.trust_domain, "")

    def includes(self, node_id: str) -> bool:
        """Whether a node is a witness, or was one when it was removed."""
        if node_id in self._replica.status().witnesses:  # Raft may know of it before the ledger does
            return True
        with self._store.view() as state:
            if node_id not in state.members and node_id in state.former_members:
                return state.former_members[node_id].witness
            return node_id in self._members.topology(state).witnesses

    def is_principal(self, principal: str) -> bool:
        """Whether a principal names a witness."""
        return principal.startswith(self._nodes) and self.includes(principal.removeprefix(self._nodes))

    def list_warnings(self, *, signs: bool) -> Iterator[Report]:
        """Yields what this node's operator should know. `signs`: whether this node has a CA."""
        with self._store.view() as state:
            is_witness = self._members.is_witness(state)
        if is_witness and signs:
            yield Report("witness-signs", HAS_CA)
        if witness := self._replica.status().witness_ahead:
            yield Report("witness-ahead", describe_choice(witness, self._node_id))

    async def trust(self, principal: str, *, confirmed: bool) -> str:
        """Lets the witness that is ahead lead once, and returns its id. Raises QkmsError.

        No rule can allow this: without a quorum, the rules may be outdated.
        """
        if principal != self._nodes + self._node_id:
            problem = f"only `qkms-node trust-witness` on the machine of {self._node_id} may do this"
            raise QkmsError("PERMISSION_DENIED", problem)
        self._guard.waive("cluster.transfer", "own node")
        status = self._replica.status()
        if not (witness := status.witness_ahead):
            why = "no connected witness is known to be ahead of it, or too few voters are connected"
            why = f"{status.leader_id} leads" if status.leader_id else why
            raise QkmsError("MEMBER_NOT_READY", f"{self._node_id} changed nothing: {why}; see qkms status")
        if confirmed:
            log.warning("witness.trusted", witness=witness)
            self._replica.trust_witness(witness)
            with suppress(TimeoutError):
                async with asyncio.timeout(TAKE_OVER_S):
                    while self._replica.status().leader_id in (None, witness):  # noqa: ASYNC110  # it has no event
                        await asyncio.sleep(POLL_S)
        return witness


def describe_choice(witness: str, node_id: str) -> str:
    """The warning of a node that cannot be elected, because a witness has a longer log."""
    return (
        f"the witness {witness} has log entries that {node_id} lacks, so no leader can be elected. Wait for the "
        f"voters that are down. If nobody has tampered with {witness}, you can instead let it lead once: on the "
        f"machine of {node_id}, run `qkms-node trust-witness`. Neither way loses a write"
    )
