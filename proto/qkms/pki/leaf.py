"""Creates the leaf certificates that a cluster's CA signs. The caller decides who gets one, and with which names.

Signed with ECDSA and SHA-256, for both client and server authentication (RFC 5280).
"""

from collections.abc import Collection, Sequence
from datetime import datetime
from ipaddress import ip_address

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

LeafKey = ec.EllipticCurvePublicKey | rsa.RSAPublicKey
BOTH_ENDS = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH])


def sign_leaf(
    issuer: x509.Certificate,
    issuer_key: ec.EllipticCurvePrivateKey,
    public_key: LeafKey,
    owner: str | x509.Name,
    names: Sequence[x509.GeneralName],
    not_before: datetime,
    not_after: datetime,
    usages: x509.ExtendedKeyUsage = BOTH_ENDS,
) -> x509.Certificate:
    """Signs a leaf certificate for `public_key`; times are aware. `owner`: its subject, or only a common name."""
    return (
        x509.CertificateBuilder()
        .subject_name(named(owner) if isinstance(owner, str) else owner)
        .issuer_name(issuer.subject)
        .public_key(public_key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(not_before)
        .not_valid_after(not_after)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(
            usage(digital_signature=True, key_encipherment=isinstance(public_key, rsa.RSAPublicKey)), critical=True
        )
        .add_extension(usages, critical=False)
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public_key), critical=False)
        .add_extension(_authority(issuer, issuer_key.public_key()), critical=False)
        .sign(issuer_key, hashes.SHA256())
    )


def usages_of(certificate: x509.Certificate) -> x509.ExtendedKeyUsage:
    """What a certificate may be used for; without the extension, both ends of a connection. Raises UNREADABLE."""
    try:
        return certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    except x509.ExtensionNotFound:
        return BOTH_ENDS


def _authority(issuer: x509.Certificate, key: ec.EllipticCurvePublicKey) -> x509.AuthorityKeyIdentifier:
    """Copies the issuer's own key id. CAs derive it in different ways, and verifiers compare the two."""
    try:
        given = issuer.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
    except x509.ExtensionNotFound:
        return x509.AuthorityKeyIdentifier.from_issuer_public_key(key)
    return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(given)


def named(common_name: str) -> x509.Name:
    """Returns a distinguished name with only a common name."""
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def usage(
    *,
    digital_signature: bool = False,
    key_encipherment: bool = False,
    key_cert_sign: bool = False,
    crl_sign: bool = False,
) -> x509.KeyUsage:
    """Returns a key usage extension with only these bits set."""
    return x509.KeyUsage(
        digital_signature=digital_signature,
        key_cert_sign=key_cert_sign,
        crl_sign=crl_sign,
        content_commitment=False,
        key_encipherment=key_encipherment,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def host_names(hosts: Collection[str]) -> list[x509.GeneralName]:
    """Converts hosts to certificate names: IP addresses, and DNS names for all others."""
    names: list[x509.GeneralName] = []
    for host in sorted(hosts):
        try:
            names.append(x509.IPAddress(ip_address(host)))
        except ValueError:
            names.append(x509.DNSName(host))
    return names
