"""The caller of a request, as its frontend has authenticated it."""

from dataclasses import dataclass
from math import inf


@dataclass(frozen=True, slots=True, eq=False)
class Caller:
    """Who calls, with which credential, and over which connection. Holds no secret."""

    listener: str
    """rpc, crypto, enrol, vault, xks, kmip, etsi014, skip or metrics."""
    principal: str = ""
    """Empty if authentication failed; `problem` then says why."""
    problem: str = ""
    credential: str = ""
    """`tokens/ID` or `accessKeys/ID`; empty for a client certificate."""
    expires_s: float = inf
    """Unix time at which the credential expires; for a certificate, the earliest expiry in its chain."""
    issuer: str = ""
    """SHA-256, in hexadecimal, of the trusted CA certificate that the client certificate chains to."""
    tls_group: str = ""
    """The key exchange group of the connection, such as X25519MLKEM768; empty if it is unknown."""
