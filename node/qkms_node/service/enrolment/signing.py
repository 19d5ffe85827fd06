"""Whether this node may sign certificates, and how it gets an intermediate CA for that.

The node creates the key and a request. The operator has the root sign that, and the node installs the certificate.
Neither step needs a quorum or a restart, but the node signs for others only once the ledger lists the new CA.

An intermediate stops signing one `ca.leaf_lifetime_s` before it expires: a certificate that ended with it would be
short, and renewals keep the lifetime.
"""

from collections.abc import Awaitable, Callable, Sequence
from datetime import UTC, datetime, timedelta

import structlog
from cryptography.hazmat.primitives.serialization import Encoding

from qkms.findings import Report
from qkms.pki.authority import LEAF_LIFETIME, Authority, AuthorityUnusable, Subject, has_expired
from qkms.pki.identifiers import read_identifiers
from qkms.pki.leaf import common_name_of
from qkms.pki.renewal import is_expiring
from qkms.sentences import Text
from qkms_node.access.guard import Guard
from qkms_node.config.node import Config
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.ledger.state import State
from qkms_node.pki.csr import node_uri
from qkms_node.pki.node_ca import NodeCa

log = structlog.get_logger(__name__)

ACTION = "certificates.intermediate"
MAX_CHAIN_BYTES = 65_536
LISTING_S = 1.5
"""How long a caller waits for the ledger to list a new CA. It is less than a client allows for one attempt."""


class Signing:
    """This node's CA, and the checks of whether it may sign. The constructor raises AuthorityUnusable.

    `is_revoked` takes the certificates of CAs (DER), and returns whether the ledger revokes one of them.
    `wait_for` is that of the ledger's store.
    """

    def __init__(
        self,
        config: Config,
        guard: Guard,
        is_revoked: Callable[[Sequence[bytes]], bool],
        wait_for: Callable[[Callable[[State], object], float], Awaitable[bool]],
        now: Callable[[], datetime] = lambda: datetime.now(UTC),
    ) -> None:
        self._node_id = config.node.id
        self._own = Subject(node_uri(config.tls.trust_domain, config.node.id), config.node.id)
        self._ca = NodeCa(config.tls, config.ca)
        self._guard = guard
        self._is_revoked = is_revoked
        self._wait_for = wait_for
        self._now = now
        self._remedy = (
            f"give the node a new intermediate CA with `qkms cert intermediate {config.node.id} --ca FOLDER`"
        )
        self.leaf_lifetime = timedelta(seconds=config.ca.leaf_lifetime_s) if config.ca else LEAF_LIFETIME
        if advice := self._ca.describe_root_key():
            log.info("ca.root_key", advice=advice)

    def describe_root_key(self) -> str:
        """See `NodeCa.describe_root_key`."""
        return self._ca.describe_root_key()

    def find_authority(self) -> Authority | None:
        """Returns the CA, if this node has one that may sign."""
        authority = self._ca.get_current()
        return None if authority is None or self._find_problem(authority) else authority

    def find_intermediate(self) -> str:
        """Returns the key hash of this node's intermediate CA, even if it may not sign, or nothing."""
        authority = self._ca.get_current()
        if authority is None or not authority.chain:
            return ""
        return read_identifiers(authority.certificate.public_bytes(Encoding.DER)).key_hash

    async def require_authority(self, *, accepts_chain: bool) -> Authority:
        """Returns the CA with which to sign for others. Raises CA_NOT_HERE, so that the caller asks another node.

        The ledger must list that CA as this node's, so that a revocation of the node's CAs covers all it signs.
        Without `accepts_chain`, the owner will present its certificate alone, so `tls.ca` must list the issuer.
        """
        if self.find_authority() is not None and not await self._wait_for(self._is_listed, LISTING_S):
            raise QkmsError(
                "CA_NOT_HERE", f"{self._node_id} cannot sign until the cluster has recorded its new CA"
            )
        authority = self._ca.get_current()
        if authority is None:
            raise QkmsError("CA_NOT_HERE", f"{self._node_id} has no CA and cannot sign")
        if problem := self._find_problem(authority):
            raise QkmsError("CA_NOT_HERE", f"{self._node_id} cannot sign: its CA {problem}")
        if not accepts_chain and not all(each in authority.trusted for each in authority.chain):
            raise QkmsError(
                "CA_NOT_HERE",
                f"your release cannot store the chain of a certificate from {self._node_id}; upgrade, or have an "
                "operator copy the CA's current ca.pem to all nodes, and then to you",
            )
        return authority

    def list_warnings(self) -> list[Report]:
        """Warns of a CA that cannot sign, or will stop soon."""
        if (authority := self._ca.get_current()) is None:
            return []
        if problem := self._find_problem(authority):
            remedy = self._choose_remedy(authority)
            return [Report("cannot-sign", Text(f"{self._node_id} cannot sign: its CA {problem}", remedy))]
        end = self._find_last_signature(authority)
        if not is_expiring(authority.certificate.not_valid_before_utc, end, self._now()):
            return []
        root = [authority.certificate, *authority.issuers][-1]
        is_last = root.not_valid_after_utc <= authority.certificate.not_valid_after_utc
        remedy = "replace the root CA (docs/operate/certificates.md)" if is_last else self._remedy
        text = f"the CA of {self._node_id} expires, and signs only until {end:%Y-%m-%d %H:%M} UTC"
        return [Report("ca-expiring", Text(text, remedy))]

    def create_request(self, principal: str, node_id: str) -> bytes:
        """Returns the request (PEM) for this node's next intermediate. Raises QkmsError."""
        self._admit(principal, node_id)
        try:
            return self._ca.create_request(f"{self._node_id[:48]} intermediate")
        except (AuthorityUnusable, OSError) as error:
            raise self._explain_files(error) from None

    def install(self, principal: str, node_id: str, chain: bytes) -> None:
        """Installs the intermediate (PEM) for the request. Raises QkmsError, and then changes nothing."""
        self._admit(principal, node_id)
        if len(chain) > MAX_CHAIN_BYTES:
            raise InvalidField("chain", f"has {len(chain)} bytes; the maximum is {MAX_CHAIN_BYTES}")
        try:
            authority = self._ca.check_response(chain, self._own)
        except AuthorityUnusable as error:
            raise InvalidField("chain", str(error)) from None
        if problem := self._find_problem(authority):
            raise InvalidField("chain", f"it {problem}")
        try:
            self._ca.install(authority)
        except OSError as error:
            raise self._explain_files(error) from None
        log.info("ca.installed", subject=common_name_of(authority.certificate), principal=principal)

    def _is_listed(self, state: State) -> bool:
        ca_key = self.find_intermediate()
        settings = state.member_settings.get(self._node_id)
        return not ca_key or bool(settings and ca_key in settings.cas)

    def _admit(self, principal: str, node_id: str) -> None:
        self._guard.require(principal, ACTION)
        if node_id != self._node_id:
            raise InvalidField("node_id", f"is {node_id[:80]!r}, but this is {self._node_id}; check its address")

    def _choose_remedy(self, authority: Authority) -> str:
        root = [authority.certificate, *authority.issuers][-1]
        return "replace the root CA (docs/operate/certificates.md)" if has_expired(root) else self._remedy

    def _find_problem(self, authority: Authority) -> str:
        path = [authority.certificate, *authority.issuers]
        if path[-1] not in authority.trusted:
            return "is under no root in tls.ca"
        if self._is_revoked([each.public_bytes(Encoding.DER) for each in path]):
            return "is revoked"
        if invalidity := authority.explain_invalidity():
            return invalidity
        if self._find_last_signature(authority) <= self._now():
            end = min(each.not_valid_after_utc for each in path)
            return f"ends on {end:%Y-%m-%d %H:%M} UTC, before a certificate of ca.leaf_lifetime_s would"
        return ""

    def _find_last_signature(self, authority: Authority) -> datetime:
        end = min(each.not_valid_after_utc for each in (authority.certificate, *authority.issuers))
        return end - self.leaf_lifetime if authority.chain else end

    def _explain_files(self, error: Exception) -> QkmsError:
        reason = f"{error.filename}: {error.strerror}" if isinstance(error, OSError) else str(error)
        return QkmsError(
            "CA_NOT_HERE",
            f"{self._node_id} cannot store an intermediate: {reason}; correct that, or create the files elsewhere "
            f"and copy them: qkms cert intermediate {self._node_id} --ca FOLDER --dir NEW",
        )
