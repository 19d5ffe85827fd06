"""Issues certificates: to a new node against its join token, and to members and clients against their current one.

A node without the CA's key forwards the complete request of a new node to one that has it. The token is the
authorisation, so the forwarding node need not be trusted. For a renewal, the owner itself calls a node that can
sign. For a token, the order is: check request and token, sign, then record token and certificate in one log entry.
If the ledger refuses the entry, the certificate is not issued.

Every client may renew its own certificate, unless a rule denies it the action `certificates.renew`: so an operator
ends a stolen one.
"""

import hashlib
import ssl
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from typing import Protocol

import structlog
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePublicKey

from qkms.fs.pem import read_pem
from qkms.pki.authority import Authority, AuthorityUnusable
from qkms.pki.signing_requests import CsrRefused
from qkms.tls.node_identity import NODE
from qkms.tls.reload import Reloader
from qkms_node.access.guard import Guard
from qkms_node.access.policy import Call
from qkms_node.config.node import Config
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.ledger.commands import Outcome, RedeemToken, Request
from qkms_node.ledger.members.joining import check_token
from qkms_node.ledger.members.records import MemberRecord
from qkms_node.pki.ca import sign_node
from qkms_node.pki.csr import check_csr, check_renewal, hosts_of, node_uri
from qkms_node.service.cluster.members import Members
from qkms_node.service.ledger.freshness import LINEARIZABLE, Freshness
from qkms_node.service.ledger.proposer import Proposer
from qkms_node.service.ledger.store import LedgerStore

log = structlog.get_logger(__name__)


@dataclass(frozen=True)
class Application:
    """Request of a new node: its token (32 bytes) and its certificate request (DER)."""

    request_id: str
    node_id: str
    token: bytes
    csr: bytes

    def __repr__(self) -> str:
        return f"Application({self.node_id})"


class Signers(Protocol):
    """The other nodes, some of which can sign certificates."""

    async def enrol(self, application: Application) -> bytes:
        """Returns the certificate (DER) issued by a node that can sign. Raises QkmsError."""
        ...

    async def renew(self, csr: bytes) -> bytes:
        """Returns a new certificate (DER) for this node. Raises QkmsError."""
        ...


class Enrolment:
    """Issues certificates; `ca` is None at a node that cannot sign."""

    def __init__(
        self,
        config: Config,
        members: Members,
        ca: Reloader[Authority] | None,
        signers: Signers,
        store: LedgerStore,
        proposer: Proposer,
        freshness: Freshness,
        now_ms: Callable[[], int],
    ) -> None:
        self._config = config
        self._domain = config.tls.trust_domain
        self._members = members
        self._ca = ca
        self._lifetime = timedelta(seconds=config.ca.leaf_lifetime_s if config.ca else 0)
        self._signers = signers
        self._store = store
        self._guard = Guard(config.access.rules, config.access.admin, store.view)
        self._proposer = proposer
        self._freshness = freshness
        self._now_ms = now_ms

    async def enrol(self, request: Request, application: Application, *, forward: bool) -> tuple[bytes, bool]:
        """Returns the certificate (DER) for a token, and whether it had been issued before. Raises QkmsError."""
        await self._freshness.ensure(LINEARIZABLE)
        node_id, csr = application.node_id, application.csr
        token_hash, csr_hash = hashlib.sha256(application.token).digest(), hashlib.sha256(csr).digest()
        with self._store.view() as state:
            token = check_token(state, node_id, token_hash, csr_hash, max(self._now_ms(), state.time_ms))
            member = state.members.get(node_id)
        if token.csr_hash:
            return token.certificate, True
        if member is None:
            raise _not_a_member(node_id)
        hosts = _hosts(member)
        key = self._check_csr(csr, node_id, hosts)
        if self._ca is None:
            if not forward:
                raise _ca_not_here(self._config.node.id)
            return await self._signers.enrol(application), False
        certificate = sign_node(self._ca.get_current(), key, self._domain, node_id, hosts, self._lifetime)
        outcome: Outcome = await self._proposer.execute(
            RedeemToken(request, node_id, token_hash, csr_hash, certificate)
        )
        log.info("enrolment.certificate_given", member=node_id, note=outcome.note)
        return outcome.certificate, outcome.replayed or not outcome.changed

    async def renew_own(self, csr: bytes) -> bytes:
        """Returns a new certificate (DER) for this node, from its own CA or another node. Raises QkmsError."""
        if self._ca is None:
            return await self._signers.renew(csr)
        # Needs no quorum: this node holds the key of the CA in any case.
        return self._renew(
            node_uri(self._domain, self._config.node.id), read_pem(self._config.tls.certificate), csr
        )

    async def renew(self, principal: str, present_pem: bytes, csr: bytes) -> bytes:
        """Returns a new certificate (DER) with the names of the current one. Raises QkmsError."""
        if self._ca is not None:
            await self._freshness.ensure_bounded()
        return self._renew(principal, present_pem, csr)

    def _renew(self, principal: str, present_pem: bytes, csr: bytes) -> bytes:
        if self._ca is None:
            raise _ca_not_here(self._config.node.id)
        if NODE.fullmatch(principal) is None:
            return self._renew_client(self._ca, principal, present_pem, csr)
        node_id = principal.removeprefix(node_uri(self._domain, ""))
        with self._store.view() as state:
            is_member = node_id in self._members.of(state)
        if principal != node_uri(self._domain, node_id) or not is_member:
            raise _not_a_member(principal)
        try:
            hosts = hosts_of(present_pem)
        except CsrRefused as refusal:
            raise InvalidField("csr", str(refusal), CsrRefused.code) from None
        certificate = sign_node(
            self._ca.get_current(),
            self._check_csr(csr, node_id, hosts),
            self._domain,
            node_id,
            hosts,
            self._lifetime,
        )
        log.info("enrolment.certificate_renewed", member=node_id)
        return certificate

    def _renew_client(self, ca: Reloader[Authority], principal: str, present_pem: bytes, csr: bytes) -> bytes:
        try:
            self._guard.require(principal, "certificates.renew")
        except QkmsError as error:
            if error.code != "PERMISSION_DENIED":
                raise
            rule = self._guard.explain(Call(principal, "certificates.renew")).decision.rule
            problem = (
                f"{principal} may not renew its certificate: {rule} denies certificates.renew; ask an operator"
            )
            raise QkmsError(error.code, problem, None, **error.metadata) from None
        try:
            key, lifetime = check_renewal(csr, present_pem)
            certificate = ca.get_current().renew(present_pem, min(lifetime, self._lifetime), key)
        except CsrRefused as refusal:
            raise InvalidField("csr", str(refusal), CsrRefused.code) from None
        except AuthorityUnusable as error:
            raise QkmsError(
                "CA_NOT_HERE", f"{self._config.node.id} cannot renew the certificate: {error}"
            ) from None
        log.info("enrolment.client_certificate_renewed", principal=principal)
        return ssl.PEM_cert_to_DER_cert(certificate.decode())

    def ca_pem(self) -> bytes:
        """Returns the CA certificate that verifies the cluster's listeners."""
        return read_pem(self._config.tls.ca)

    def _check_csr(self, csr: bytes, node_id: str, hosts: set[str]) -> EllipticCurvePublicKey:
        try:
            return check_csr(csr, self._domain, node_id, hosts)
        except CsrRefused as refusal:
            raise InvalidField("csr", str(refusal), CsrRefused.code) from None


def _hosts(member: MemberRecord) -> set[str]:
    addresses = (member.raft_address, member.rpc_address)
    return {address.rpartition(":")[0].strip("[]") for address in addresses}


def _not_a_member(who: str) -> QkmsError:
    return QkmsError("NOT_A_MEMBER", f"{who} is not a member of this cluster; add it first (qkms cluster add)")


def _ca_not_here(node_id: str) -> QkmsError:
    return QkmsError("CA_NOT_HERE", f"{node_id} has no [ca] section and cannot sign; ask another node")
