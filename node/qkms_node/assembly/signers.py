"""Requests certificates from the other nodes, for this node or on behalf of a new one.

Tries the members in turn, connected ones first, until one signs or refuses definitely.
Each call opens its own connection with the current PEM files: calls are weeks apart, and
often just before or after a renewal.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

import grpc
import grpc.aio
import structlog
from google.protobuf.message import DecodeError
from google.rpc import error_details_pb2, status_pb2

from qkms.tls.node_identity import DIRECT, NotANode, node_certificate
from qkms.v1 import enrol_pb2 as pb
from qkms.v1 import enrol_pb2_grpc
from qkms_node.api.errors import DETAILS_KEY
from qkms_node.config.node import Config
from qkms_node.consensus.model.replica import Replica
from qkms_node.errors import QkmsError
from qkms_node.pki import tls_files
from qkms_node.pki.ca import Issued
from qkms_node.service.cluster.enrolment import Application
from qkms_node.service.cluster.members import Members
from qkms_node.service.ledger.store import LedgerStore

log = structlog.get_logger(__name__)

CALL_TIMEOUT_S = 5.0
RETRY_AFTER_S = 1.0

# After these errors, another node may succeed.
_TRY_NEXT = frozenset(
    {"CA_NOT_HERE", "NO_QUORUM", "TOO_STALE", "NOT_COMMITTED", "OUTCOME_UNKNOWN", "SHUTTING_DOWN", "INTERNAL"}
)

R = TypeVar("R")


class NodeSigners:
    """Calls the other members over mutual TLS."""

    def __init__(self, config: Config, members: Members, replica: Replica, store: LedgerStore) -> None:
        self._tls = config.tls
        self._members = members
        self._replica = replica
        self._store = store

    async def enrol(self, application: Application) -> Issued:
        """See service.cluster.enrolment.Signers."""
        request = pb.EnrolRequest(
            request_id=application.request_id,
            node_id=application.node_id,
            token=application.token,
            csr=application.csr,
            accepts_chain=application.accepts_chain,
        )
        response = await self._ask(lambda stub: stub.Enrol(request, timeout=CALL_TIMEOUT_S))
        return Issued(response.certificate, tuple(response.chain))

    async def renew(self, csr: bytes) -> Issued:
        """See service.cluster.enrolment.Signers."""
        request = pb.RenewCertificateRequest(csr=csr, accepts_chain=True)
        response = await self._ask(lambda stub: stub.RenewCertificate(request, timeout=CALL_TIMEOUT_S))
        return Issued(response.certificate, tuple(response.chain))

    async def _ask(self, call: Callable[[Any], Awaitable[R]]) -> R:
        with self._store.view() as state:
            peers = self._members.peers(state)
        connected = self._replica.status().connected
        answers: list[str] = []
        for peer in sorted(peers, key=lambda peer: (peer not in connected, peer)):
            address = peers[peer].rpc_address
            try:
                credentials = await asyncio.to_thread(self._credentials, address)
                async with grpc.aio.secure_channel(address, credentials, DIRECT) as channel:
                    return await call(enrol_pb2_grpc.EnrolServiceStub(channel))
            except NotANode as error:
                answers.append(f"{peer}: {error}")
            except grpc.aio.AioRpcError as error:
                refusal = _refusal(error)
                if refusal is not None and refusal.code not in _TRY_NEXT:
                    raise refusal from None
                answers.append(f"{peer}: {refusal.message if refusal else error.details() or error.code().name}")
        raise QkmsError(
            "CA_UNAVAILABLE",
            f"no node signed the certificate ({'; '.join(answers) or 'there are no other nodes'}); "
            "start a signing node, or make one: qkms cert intermediate NODE --ca FOLDER",
            retry_after_s=RETRY_AFTER_S,
        )

    def _credentials(self, address: str) -> grpc.ChannelCredentials:
        """Credentials that accept only the node at `address`, not others with the same CA. Raises NotANode."""
        try:
            pem = tls_files.read(self._tls)
        except tls_files.TlsFilesInvalid as problem:
            raise QkmsError("CA_UNAVAILABLE", str(problem)) from None
        node = node_certificate(address, pem.ca, self._tls.certificate, self._tls.private_key, CALL_TIMEOUT_S)
        return grpc.ssl_channel_credentials(node.encode(), pem.private_key, pem.certificate)


def _refusal(error: grpc.aio.AioRpcError) -> QkmsError | None:
    """The error returned by a node; None if the connection failed."""
    for key, value in error.trailing_metadata() or ():
        if key == DETAILS_KEY and isinstance(value, bytes):
            try:
                status = status_pb2.Status.FromString(value)
            except DecodeError:
                return None
            info = error_details_pb2.ErrorInfo()
            for detail in status.details:
                if detail.Unpack(info):
                    return QkmsError(info.reason, status.message, None, **info.metadata)
    return None
