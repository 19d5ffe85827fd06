"""One-time join tokens, and the one certificate issued for each.

Only the SHA-256 of a token is stored: a token has 256 random bits, so neither a
salt nor slow hashing would add anything. One log entry both uses the token and
records the certificate, so that no crash or race can separate the two. A token
yields one certificate for one request; repeating that request returns the same
certificate.
"""

import hmac

from msgspec.structs import replace

from qkms_node.ledger.commands import Outcome, RedeemToken
from qkms_node.ledger.members.cluster_version import RECOVERY, cluster_version
from qkms_node.ledger.members.records import JoinTokenRecord
from qkms_node.ledger.registry import applies
from qkms_node.ledger.schedule import cancel
from qkms_node.ledger.state import Refusal, State

FORGET = "forget_token"

# An expired token is remembered this long, so that a late user gets a precise error.
MEMORY_MS = 24 * 3600 * 1000


def invite(state: State, node_id: str, token_hash: bytes, ttl_ms: int, principal: str) -> None:
    """Stores a join token for a node, replacing any earlier one."""
    token = JoinTokenRecord(node_id, token_hash, state.time_ms + ttl_ms)
    if cluster_version(state) >= RECOVERY:
        token = replace(token, invited_by=principal)
    drop_token(state, node_id)
    state.join_tokens[node_id] = token
    state.schedule(token.expire_ms + MEMORY_MS, FORGET, node_id)


def drop_token(state: State, node_id: str) -> None:
    """Deletes the join token of a node, if it has one."""
    if (token := state.join_tokens.pop(node_id, None)) is not None:
        cancel(state, token.expire_ms + MEMORY_MS, FORGET, node_id)


def check_token(state: State, node_id: str, token_hash: bytes, csr_hash: bytes, time_ms: int) -> JoinTokenRecord:
    """Returns the token if this request may use it or has already used it. Raises Refusal."""
    token = state.join_tokens.get(node_id)
    if token is None or not hmac.compare_digest(token.token_hash, token_hash):
        raise Refusal(
            "JOIN_TOKEN_INVALID",
            f"this token is not valid for {node_id}: it was given for another node, replaced by a newer one, "
            "or cancelled by a revocation; ask the operator for one (qkms cluster add)",
            node_id=node_id,
        )
    if token.csr_hash:
        if token.csr_hash == csr_hash:
            return token
        raise Refusal(
            "JOIN_TOKEN_USED",
            f"the token of {node_id} has given its certificate to another request; "
            "if that was not you, tell the operator at once, who can remove the node",
            node_id=node_id,
        )
    if token.expire_ms <= time_ms:
        raise Refusal(
            "JOIN_TOKEN_EXPIRED",
            f"the token of {node_id} has expired; ask the operator for a new one (qkms cluster add)",
            node_id=node_id,
        )
    return token


@applies(RedeemToken)
def redeem_token(state: State, command: RedeemToken) -> Outcome:
    """Returns the certificate to the first request that uses the token, and the same one when it is repeated."""
    token = check_token(state, command.node_id, command.token_hash, command.csr_hash, state.time_ms)
    if token.csr_hash:
        return Outcome(state.revision, note="already given", certificate=token.certificate)
    state.join_tokens[token.node_id] = replace(token, csr_hash=command.csr_hash, certificate=command.certificate)
    return Outcome(state.revision + 1, changed=True, certificate=command.certificate)


def forget_due(state: State, node_id: str, due_ms: int) -> bool:
    """Drops a token that expired long ago, unless a newer one replaced it; returns True if it dropped one."""
    token = state.join_tokens.get(node_id)
    if token is None or token.expire_ms + MEMORY_MS > due_ms:
        return False
    del state.join_tokens[node_id]
    return True
