"""Tells clients where the members are, so that they follow changes of the membership.

Every response has a hash of the addresses, and a client asks for them when it changes. The list is this node's own
view, even without a quorum: clients keep the one of the highest revision.
"""

from dataclasses import dataclass

from qkms.endpoints import Role, hash_endpoints, hash_roles
from qkms_node.access.guard import Guard
from qkms_node.ledger.members.rules import has_joined
from qkms_node.ledger.roots.exposure import list_qkd_roots
from qkms_node.ledger.sites.topology import Topology
from qkms_node.service.cluster.members import Members
from qkms_node.service.ledger.store import LedgerStore


@dataclass(frozen=True)
class Endpoint:
    """A member, for clients. `address`: of its gRPC listener. `enrol_address`: None if it is unknown.

    `site`: empty if nothing is known about the node's place, as in a cluster without QKD.
    """

    node_id: str
    address: str
    witness: bool
    holds_root: bool
    joined: bool
    enrol_address: str | None
    site: str
    site_declared: bool


class Endpoints:
    """The members' addresses."""

    def __init__(self, guard: Guard, members: Members, store: LedgerStore) -> None:
        self._guard = guard
        self._members = members
        self._store = store
        self._hashes: tuple[object, tuple[int, int]] = None, (0, 0)

    def list_members(self, principal: str) -> list[Endpoint]:
        """Returns every member that is not being removed, by id."""
        self._guard.require(principal, "cluster.endpoints")
        return self._list()

    def list_permitted(self, principal: str) -> list[Endpoint]:
        """Like `list_members`, but empty if a rule denies them to the principal."""
        return self._list() if self._guard.allows(principal, "cluster.endpoints") else []

    def _list(self) -> list[Endpoint]:
        with self._store.view() as state:
            root = state.roots.get(state.active_epoch)
            topology = self._members.topology(state)
            holders = root.confirmed if root is not None else ()
            return [
                Endpoint(
                    node,
                    record.rpc_address,
                    node in topology.witnesses,
                    node in holders,
                    has_joined(state, node),
                    # A client before 0.10.0 would guess the listener of a witness, and send it a token.
                    "" if node in topology.witnesses else self._members.enrol_addresses.get(node),
                    _get_site(topology, node),
                    topology.is_placed(node),
                )
                for node, record in self._members.of(state).items()
            ]

    def uses_qkd(self) -> bool:
        """Whether a root in use has QKD, or none is active yet."""
        with self._store.view() as state:
            return not state.active_epoch or bool(list_qkd_roots(state))

    def get_hashes(self) -> tuple[int, int]:
        """The values of `endpoints_hash` and `roles_hash` in a `ResponseHeader`."""
        with self._store.view() as state:
            tables = state.members, state.roots, state.nodes, state.attachments, state.declarations
            mark = state.total, state.active_epoch, *(table.changes for table in tables)
        if mark != self._hashes[0]:
            members = self._list()
            roles = {m.node_id: Role(m.witness, m.holds_root, m.joined, m.site, m.site_declared) for m in members}
            self._hashes = mark, (hash_endpoints({m.node_id: m.address for m in members}), hash_roles(roles))
        return self._hashes[1]


def _get_site(topology: Topology, node: str) -> str:
    return topology.site_of[node] if topology.knows_site(node) else ""
