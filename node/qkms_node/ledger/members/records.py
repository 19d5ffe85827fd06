"""Records of cluster membership: intended members, join tokens, a pending leadership transfer."""

from enum import IntEnum

from qkms_node.ledger.records import Record


class MemberRole(IntEnum):
    """The intended role of a member; numbers are those of the protocol."""

    LEARNER = 1
    VOTER = 2


class MemberRecord(Record, frozen=True):
    """The operator's intent: this node is a member, in this role.

    Addresses are host:port; `sae_id` identifies the node to its KMEs. `added_by` is the principal that
    added it, empty for a initial member.
    """

    node_id: str
    raft_address: str
    rpc_address: str
    sae_id: str
    role: MemberRole
    added_by: str = ""
    add_ms: int = 0


class JoinTokenRecord(Record, frozen=True):
    """A one-time join token of one node. Only its SHA-256 (32 bytes) is stored, never the token itself.

    Once used, `csr_hash` is the SHA-256 of the request that used it and `certificate` (DER) the response.
    """

    node_id: str
    token_hash: bytes
    expire_ms: int
    csr_hash: bytes = b""
    certificate: bytes = b""


class HandoverRecord(Record, frozen=True):
    """A requested leadership transfer to `target` (empty: any voter but `source`), given up after `expire_ms`."""

    target: str
    source: str
    revision: int
    expire_ms: int
