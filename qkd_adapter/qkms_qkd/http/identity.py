"""Identity of a peer, from the certificate that its TLS handshake proved. Pure.

The functions take the mapping that `ssl.SSLSocket.getpeercert()` returns. The principal is the URI SAN, else the
CN. The SAE identity is the field that the operator chose (ETSI GS QKD 014 leaves it open).

An identity is a text that identifies a server, whoever issued its certificate: `dns:NAME`, `ip:ADDRESS` or a plain
URI, each a subject alternative name; `cn:NAME`; or `sha256:FINGERPRINT` of the certificate itself.
"""

import hashlib
import re
from collections.abc import Iterator, Mapping
from ipaddress import ip_address
from typing import Any, Literal

SaeIdentity = Literal["cn", "san_uri", "san_dns", "serial"]
PeerCertificate = Mapping[str, Any]


def common_name(certificate: PeerCertificate) -> str | None:
    """The one CN of the subject; None when there is none or more than one."""
    names = [
        str(value)
        for relative_name in certificate.get("subject", ())
        for field, value in relative_name
        if field == "commonName"
    ]
    return names[0] if len(names) == 1 else None


def alternative_name(certificate: PeerCertificate, kind: Literal["URI", "DNS"]) -> str | None:
    """The first subject alternative name of this kind."""
    for found, value in certificate.get("subjectAltName", ()):
        if found == kind:
            return str(value)
    return None


def principal(certificate: PeerCertificate) -> str | None:
    """The URI SAN, else the CN."""
    return alternative_name(certificate, "URI") or common_name(certificate)


def sae_id(certificate: PeerCertificate, field: SaeIdentity) -> str | None:
    """The SAE that this certificate identifies; a serial number is upper-case hex without leading zeros."""
    match field:
        case "cn":
            return common_name(certificate)
        case "san_uri":
            return alternative_name(certificate, "URI")
        case "san_dns":
            return alternative_name(certificate, "DNS")
        case "serial":
            serial = str(certificate.get("serialNumber", "")).upper().lstrip("0")
            return serial or None


def normal_identity(text: str) -> str:
    """Writes an identity the way `identities` does. Raises ValueError if it is not valid."""
    kind, colon, value = text.partition(":")
    match kind:
        case "dns" if value:
            return f"dns:{value.lower()}"
        case "ip":
            return f"ip:{ip_address(value)}"
        case "cn" if value:
            return text
        case "sha256":
            digits = value.replace(":", "").lower()
            if re.fullmatch("[0-9a-f]{64}", digits):
                return f"sha256:{digits}"
            raise ValueError(
                "sha256: must be followed by the 64 hexadecimal digits of a certificate's fingerprint"
            )
    if colon and value and re.fullmatch("[A-Za-z][A-Za-z0-9+.-]*", kind):
        return text
    raise ValueError("must be dns:NAME, ip:ADDRESS, cn:NAME, sha256:FINGERPRINT or a URI")


def identities(certificate: PeerCertificate, der: bytes) -> Iterator[str]:
    """Yields every identity of a certificate; `der` is its encoding."""
    for kind, value in certificate.get("subjectAltName", ()):
        match kind:
            case "URI":
                yield str(value)
            case "DNS":
                yield f"dns:{value.lower()}"
            case "IP Address":
                yield f"ip:{ip_address(value.strip())}"
    if name := common_name(certificate):
        yield f"cn:{name}"
    yield f"sha256:{hashlib.sha256(der).hexdigest()}"
