"""The caller of a request, as its frontend has authenticated it."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from math import inf

from qkms_node.ledger.certificates.records import CertificateId

PSK = "psks/"
"""Begins the credential of a caller with a pre-shared key; its identity follows."""
ANONYMOUS = "anonymous"
"""The principal of callers at the enrolment listener, which requires no certificate."""


@dataclass(frozen=True, slots=True, weakref_slot=True, eq=False)
class Caller:
    """Who calls, with which credential, and over which connection. Holds no secret."""

    listener: str
    """rpc, crypto, enrol, vault, xks, kmip, etsi014, skip or metrics."""
    principal: str = ""
    """Empty if authentication failed; `problem` then says why."""
    problem: str = ""
    former_principal: str = ""
    """Whose credential it is, if authentication failed although the credential is authentic, as when revoked."""
    credential: str = ""
    """`tokens/ID`, `accessKeys/ID` or `psks/ID`; empty for a client certificate, unless it is refused."""
    expires_s: float = inf
    """Unix time at which the credential expires; for a certificate, the earliest expiry in its chain."""
    notice_s: float = inf
    """Unix time from which status announces the end of the client certificate, if it is still in use."""
    issuer: str = ""
    """SHA-256, in hexadecimal, of the trusted CA certificate that the client certificate chains to."""
    tls_group: str = ""
    """The key exchange group of the connection, such as X25519MLKEM768; empty if it is unknown."""
    certificate: bytes = b""
    """The client certificate in PEM, at the listener that renews it."""
    certificate_id: CertificateId | None = None
    """The client certificate of the connection, whichever credential names the principal."""
    platform: str = ""
    """`issuers/ID` or `trustDomains/NAME`, if the credential derives from a platform identity."""
    address: str = ""
    """The IP address of the connection's other end, which may be a proxy."""
    require_token: Callable[[], float] | None = None
    """For a caller with a token: returns when that expires, or raises QkmsError once it has ended.

    One request may make many calls."""

    def was_renewed(self, now_s: float) -> bool:
        """Whether the caller has a token that has been extended beyond this time. Raises like `require_token`."""
        return self.require_token is not None and self.require_token() > now_s

    def describe_expiry(self) -> str:
        """Tells a caller whose credential has expired what to do."""
        end = f"{datetime.fromtimestamp(self.expires_s, UTC):%Y-%m-%d %H:%M} UTC"
        if self.credential:
            return f"{self.credential} expired on {end}; log in again"
        return f"your certificate expired on {end}, after you had connected; renew it, and connect again"


def add_address(caller: Caller, host: str) -> Caller:
    """Returns the caller with its IP address. A listener of both families sees IPv4 as ::ffff:10.0.0.1."""
    return replace(caller, address=host.removeprefix("::ffff:") if "." in host else host)
