"""Lets an approved replacement of the recovery shares finish after the node has forgotten its approval.

With QKD, the replacement removes the old shares, waits for a new root, and then sets the new shares. If the node
restarted during that wait and asked again, a refusal would leave the cluster without shares. So the node derives
the removal's request id from the requester and the new key. The removal's audit record in the ledger then proves
that exactly this replacement was allowed to begin.
"""

import hashlib
import uuid

from qkms.audit import fields_of
from qkms.v1 import cluster_pb2 as pb
from qkms_node.api.caller import Caller
from qkms_node.ledger.roots.exposure import get_exposure
from qkms_node.ledger.state import State


def derive_removal_id(caller: Caller, step: pb.PrepareRecoveryRequest | pb.SetRecoveryRequest) -> str:
    """Returns the request id with which this step removes the old shares."""
    subject = pb.SetRecoveryRequest(expected_set_id=step.expected_set_id, recovery=step.recovery)
    origin = f"{caller.principal}\0{caller.address}\0".encode()
    digest = hashlib.sha256(origin + subject.SerializeToString(deterministic=True)).digest()
    return str(uuid.UUID(bytes=digest[:16], version=4))


def has_begun(state: State, caller: Caller, subject: object) -> bool:
    """Whether the cluster has no shares because this caller has removed them for the key in this request."""
    if not isinstance(subject, pb.SetRecoveryRequest) or state.recovery:
        return False
    if get_exposure(state).removed_set != subject.expected_set_id:
        return False
    wanted = derive_removal_id(caller, subject)
    records = (fields_of(line) for line in reversed(state.audit) if b"remove_recovery" in line)
    # Clients choose the request ids of other methods, so those prove nothing.
    return any((each["method"], each["request_id"]) == ("remove_recovery", wanted) for each in records)
