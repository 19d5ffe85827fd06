"""Issues certificates: to a new node against its join token, and to members and clients against their current one.

A node that cannot sign forwards the complete request of a new node to one that can. The token is the
authorisation, so whoever sees it can join in that place. For a renewal, the owner itself calls a node that can
sign. For a token, the order is: check request and token, sign, then record token and certificate in one log entry.
If the ledger refuses the entry, the certificate is not issued.

Every client may renew its own certificate, unless a rule denies it the action `certificates.renew`.
"""

import hashlib
from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

import structlog
from cryptography import x509

from qkms.fs.pem import read_pem
from qkms.pki.algorithms import OwnPublicKey
from qkms.pki.authority import Authority, AuthorityUnusable
from qkms.pki.chains import find_issuers, is_root
from qkms.pki.identifiers import generate_renewal_serial, generate_serial
from qkms.pki.signing_requests import CsrRefused
from qkms.tls.node_identity import NODE
from qkms_node.access.guard import Guard
from qkms_node.access.policy import Call
from qkms_node.audit.trail import trail
from qkms_node.config.node import Config
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.ledger.certificates.matching import key_of, node_principal
from qkms_node.ledger.certificates.records import Selector
from qkms_node.ledger.commands import Outcome, RedeemToken, Request
from qkms_node.ledger.members.joining import check_token
from qkms_node.ledger.members.records import MemberRecord
from qkms_node.pki.ca import Issued, sign_node
from qkms_node.pki.csr import check_csr, check_renewal, hosts_of, node_uri
from qkms_node.service.cluster.members import Members
from qkms_node.service.enrolment.signing import Signing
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
    accepts_chain: bool

    def __repr__(self) -> str:
        return f"Application({self.node_id})"


class Signers(Protocol):
    """The other nodes, some of which can sign certificates."""

    async def enrol(self, application: Application) -> Issued:
        """Returns the certificate issued by a node that can sign. Raises QkmsError."""
        ...

    async def renew(self, csr: bytes) -> Issued:
        """Returns a new certificate for this node. Raises QkmsError."""
        ...


class Enrolment:
    """Issues certificates, if `signing` has a CA."""

    def __init__(
        self,
        config: Config,
        members: Members,
        signing: Signing,
        signers: Signers,
        store: LedgerStore,
        proposer: Proposer,
        freshness: Freshness,
        now_ms: Callable[[], int],
    ) -> None:
        self._config = config
        self._domain = config.tls.trust_domain
        self._members = members
        self.signing = signing
        self._signers = signers
        self._store = store
        self._guard = Guard(config.access.rules, config.access.admin, store.view)
        self._proposer = proposer
        self._freshness = freshness
        self._now_ms = now_ms

    async def enrol(self, request: Request, application: Application, *, forward: bool) -> tuple[Issued, bool]:
        """Returns the certificate for a token, and whether it had been issued before. Raises QkmsError."""
        await self._freshness.ensure(LINEARIZABLE)
        node_id = application.node_id
        csr = application.csr
        token_hash = hashlib.sha256(application.token).digest()
        csr_hash = hashlib.sha256(csr).digest()
        with self._store.view() as state:
            now_ms = max(self._now_ms(), state.time_ms)
            token = check_token(state, node_id, token_hash, csr_hash, now_ms)
            removal = state.revocations.get(key_of(Selector(principal=node_principal(node_id))))
            issue_ms = max(now_ms, removal.selector.issued_before_ms if removal else 0)  # or that would cover it
            member = state.members.get(node_id)
        if token.csr_hash:
            return await self._complete(token.certificate, application, forward=forward), True
        if member is None:
            raise _not_a_member(node_id)
        hosts = _hosts(member)
        key = self._check_csr(csr, node_id, hosts)
        try:
            authority = await self.signing.require_authority(accepts_chain=application.accepts_chain)
        except QkmsError as own:
            if not forward:
                raise
            return await self._forward(application, own), False
        issued = sign_node(
            authority, key, self._domain, node_id, hosts, self.signing.leaf_lifetime, generate_serial(issue_ms)
        )
        outcome: Outcome = await self._proposer.execute(
            RedeemToken(request, node_id, token_hash, csr_hash, issued.certificate)
        )
        log.info("enrolment.certificate_given", member=node_id, note=outcome.note)
        if outcome.certificate != issued.certificate:
            issued = await self._complete(outcome.certificate, application, forward=forward)
        return issued, outcome.replayed or not outcome.changed

    async def _complete(self, certificate: bytes, application: Application, *, forward: bool) -> Issued:
        """Adds the chain of CAs to a certificate that the ledger has stored for a join token.

        Perhaps only the node that signed the certificate has that chain. If this node lacks it, it forwards the
        application, or raises CA_NOT_HERE if it may not `forward`.
        """
        authority = self.signing.find_authority()
        leaf = x509.load_der_x509_certificate(certificate)
        trusted = x509.load_pem_x509_certificates(self.ca_pem())
        issuers = find_issuers(leaf, [*trusted, *(authority.chain if authority is not None else ())])
        if issuers:
            return Issued.encode(leaf, *(each for each in issuers if not is_root(each)))
        own = QkmsError("CA_NOT_HERE", f"{self._config.node.id} lacks the CA that signed for this token")
        if not forward:
            raise own
        return await self._forward(application, own)

    async def _forward(self, application: Application, own: QkmsError) -> Issued:
        """Asks the other nodes. If none signs, the error also tells why this one did not."""
        try:
            return await self._signers.enrol(application)
        except QkmsError as error:
            if error.code != "CA_UNAVAILABLE":
                raise
            raise QkmsError(error.code, f"{own.message}; {error.message}", error.retry_after_s) from None

    async def renew_own(self, csr: bytes) -> Issued:
        """Returns a new certificate for this node, from its own CA or another node. Raises QkmsError."""
        if (authority := self.signing.find_authority()) is None:
            return await self._signers.renew(csr)
        # Needs no quorum: this node holds the key of the CA in any case.
        principal = node_uri(self._domain, self._config.node.id)
        return self._renew_node(authority, principal, read_pem(self._config.tls.certificate), csr, is_own=True)

    async def renew(self, principal: str, present_pem: bytes, csr: bytes, *, accepts_chain: bool) -> Issued:
        """Returns a new certificate with the names of the current one. Raises QkmsError."""
        if (call := trail.get()) is not None and call.platform:  # refuses, also a name that looks like a node's
            self._guard.require(principal, "certificates.renew")
        if self.signing.find_authority() is not None:
            await self._freshness.ensure_bounded()
        authority = await self.signing.require_authority(accepts_chain=accepts_chain)
        if NODE.fullmatch(principal) is None:
            return self._renew_client(authority, principal, present_pem, csr)
        return self._renew_node(authority, principal, present_pem, csr)

    def _renew_node(
        self, authority: Authority, principal: str, present_pem: bytes, csr: bytes, *, is_own: bool = False
    ) -> Issued:
        node_id = principal.removeprefix(node_uri(self._domain, ""))
        with self._store.view() as state:
            is_member = node_id in self._members.of(state)
        if principal != node_uri(self._domain, node_id) or not is_member:
            raise _not_a_member(principal)
        try:
            hosts = hosts_of(present_pem)
        except CsrRefused as refusal:
            raise InvalidField("csr", str(refusal), CsrRefused.code) from None
        key = self._check_csr(csr, node_id, hosts)
        serial = generate_renewal_serial(x509.load_pem_x509_certificate(present_pem), keep_date=is_own)
        issued = sign_node(authority, key, self._domain, node_id, hosts, self.signing.leaf_lifetime, serial)
        log.info("enrolment.certificate_renewed", member=node_id)
        return issued

    def _renew_client(self, authority: Authority, principal: str, present_pem: bytes, csr: bytes) -> Issued:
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
            certificate = authority.renew(present_pem, min(lifetime, self.signing.leaf_lifetime), key)
        except CsrRefused as refusal:
            raise InvalidField("csr", str(refusal), CsrRefused.code) from None
        except AuthorityUnusable as error:
            raise QkmsError(
                "CA_NOT_HERE", f"{self._config.node.id} cannot renew the certificate: {error}"
            ) from None
        log.info("enrolment.client_certificate_renewed", principal=principal)
        return Issued.encode(*x509.load_pem_x509_certificates(certificate))

    def ca_pem(self) -> bytes:
        """Returns the CA certificate that verifies the cluster's listeners."""
        return read_pem(self._config.tls.ca)

    def _check_csr(self, csr: bytes, node_id: str, hosts: set[str]) -> OwnPublicKey:
        try:
            return check_csr(csr, self._domain, node_id, hosts)
        except CsrRefused as refusal:
            raise InvalidField("csr", str(refusal), CsrRefused.code) from None


def _hosts(member: MemberRecord) -> set[str]:
    addresses = (member.raft_address, member.rpc_address)
    return {address.rpartition(":")[0].strip("[]") for address in addresses}


def _not_a_member(who: str) -> QkmsError:
    return QkmsError("NOT_A_MEMBER", f"{who} is not a member of this cluster; add it first (qkms cluster add)")
