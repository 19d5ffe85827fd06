"""The certificates of logins.

Their subject names the issuer and its generation: `O=qkms login, OU=ID, generationQualifier=N`. A renewal with the
CA's folder keeps a subject, so it cannot turn a login into an ordinary certificate. There is no common name, which
a listener could take for the name of an encryptor or of another CA's client.
"""

from datetime import UTC, datetime, timedelta
from functools import lru_cache

from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from qkms.crypto.unreadable import UNREADABLE
from qkms.pki.authority import CLOCK_SLACK, Authority
from qkms.pki.leaf import LeafKey
from qkms_node.pki.ca import Issued

MARK = "qkms login"

_FIELDS = (NameOID.ORGANIZATION_NAME, NameOID.ORGANIZATIONAL_UNIT_NAME, NameOID.GENERATION_QUALIFIER)
_CLIENT = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH])


def sign_login(
    authority: Authority,
    key: LeafKey,
    principal: str,
    issuer_id: str,
    generation: int,
    lifetime: timedelta,
    serial: int,
) -> Issued:
    """Issues a certificate that is good only for clients."""
    owner = x509.Name(map(x509.NameAttribute, _FIELDS, (MARK, issuer_id, str(generation)), strict=False))
    now = datetime.now(UTC)
    begin = now - min(CLOCK_SLACK, lifetime / 10)
    end = min(now + lifetime, authority.certificate.not_valid_after_utc)
    names = [x509.UniformResourceIdentifier(principal)]
    return Issued.encode(
        authority.sign_for_period(key, owner, names, begin, end, _CLIENT, serial), *authority.chain
    )


@lru_cache(maxsize=4_096)
def read_login(certificate: bytes) -> tuple[str, int] | None:
    """The issuer and generation in a certificate (DER); None if it is not that of a login. Raises ValueError."""
    if MARK.encode() not in certificate:  # `cryptography` cannot read the certificates of some appliances
        return None
    try:
        subject = list(x509.load_der_x509_certificate(certificate).subject)
    except UNREADABLE:
        raise ValueError("the certificate cannot be read") from None
    if tuple(each.oid for each in subject) != _FIELDS or subject[0].value != MARK:
        return None
    if not 0 < (generation := int(subject[2].value)) < 2**63:
        raise ValueError("the certificate's generation is out of range")
    return str(subject[1].value), generation
