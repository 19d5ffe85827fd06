"""Builds response headers and the identities of mutations."""

from math import ceil

from google.protobuf.message import Message

from qkms.v1 import common_pb2
from qkms_node.api.convert import fields
from qkms_node.consensus.model.replica import Replica, ReplicaStatus
from qkms_node.ledger.commands import Request
from qkms_node.rpc.interceptor import caller
from qkms_node.service.freshness import LINEARIZABLE, Wanted
from qkms_node.service.ledger_store import LedgerStore
from qkms_node.service.proposer import request as make_request


class Headers:
    """Builds response headers from the replica's status and the ledger's revision."""

    def __init__(self, node_id: str, replica: Replica, store: LedgerStore) -> None:
        self._node_id = node_id
        self._replica = replica
        self._store = store

    def make(
        self, effective: Wanted = LINEARIZABLE, status: ReplicaStatus | None = None
    ) -> common_pb2.ResponseHeader:
        """The header of a response that satisfies `effective`; committed mutations are LINEARIZABLE.

        `status`: the replica's, if the caller has just asked for it.
        """
        status = status or self._replica.status()
        header = common_pb2.ResponseHeader(
            revision=self._store.revision,
            term=status.term,
            leader_known=status.leader_id is not None,
            consistency=int(effective.level),  # type: ignore[arg-type]
            node_id=self._node_id,
            leader_id=status.leader_id or "",
        )
        if status.staleness_s is not None:
            header.staleness.FromMilliseconds(ceil(status.staleness_s * 1000))  # never understate it
        return header


def mutation_request(message: Message, request_id: str, principal: str = "") -> Request:
    """The identity of a mutation: its id, the caller (or `principal` if given), a fingerprint of its content."""
    canonical = type(message)()
    canonical.CopyFrom(message)
    canonical.ClearField("request_id")
    content = canonical.SerializeToString(deterministic=True)
    return make_request(
        fields.request_id(request_id), principal or caller.get(), message.DESCRIPTOR.full_name, content
    )
