"""The certificate authority of a cluster. `Authority` alone holds a CA's key and signs with it.

`qkms-node init` creates one in a folder, which is kept apart from the nodes:

    ca.pem            the certificate, which every client and node trusts
    ca.key            its EC P-256 key, encrypted (PKCS#8)
    ca.passphrase     decrypts ca.key; keep it elsewhere, and give its path when it is needed
    bundle.pem        only while this CA replaces another one: its certificate, then the other's

A CA that exists elsewhere, such as a company's, signs requests instead: `certificate_request`. There is no
revocation: certificates are valid until they expire, so lifetimes are short.
"""

import secrets
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Self

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.x509.oid import NameOID

from qkms.crypto.unreadable import UNREADABLE
from qkms.fs.atomic import replace_durably, write_durably
from qkms.fs.passphrases import list_candidates
from qkms.fs.pem import normalize_pem, read_pem
from qkms.fs.permissions import describe_exposure
from qkms.fs.redaction import describe_secret_file
from qkms.pki.leaf import (
    CLIENT_AND_SERVER,
    LeafKey,
    build_key_usage,
    build_name,
    create_request,
    generate_key,
    host_names,
    list_names,
    private_pem,
    sign_leaf,
    usages_of,
)

CERTIFICATE, KEY, PASSPHRASE, BUNDLE = "ca.pem", "ca.key", "ca.passphrase", "bundle.pem"
CA_LIFETIME = timedelta(days=3650)
LEAF_LIFETIME = timedelta(days=90)
CLOCK_SLACK = timedelta(minutes=5)
"""Certificates start in the past, so that peers with a slow clock accept them."""


class AuthorityUnusable(Exception):
    """The CA's files cannot be used; the message names the file and the remedy."""

    code = "CA_UNUSABLE"


@dataclass(frozen=True)
class Subject:
    """The owner of a certificate: its principal (a SPIFFE URI), common name, and hosts if it is a server."""

    uri: str
    common_name: str
    hosts: Collection[str] = ()

    def names(self) -> list[x509.GeneralName]:
        """The subject alternative names."""
        return [x509.UniformResourceIdentifier(self.uri), *host_names(self.hosts)]


class Authority:
    """Signs certificates. `trusted`: the certificates of this CA and of the one that it replaces."""

    def __init__(self, key: ec.EllipticCurvePrivateKey, trusted: Sequence[x509.Certificate]) -> None:
        """Raises AuthorityUnusable unless the key belongs to one of the certificates."""
        try:
            mine = [each for each in trusted if each.public_key() == key.public_key()]
        except UNREADABLE:
            mine = []
        if not mine:
            raise AuthorityUnusable("the key belongs to none of the CA's certificates")
        self._key, self.trusted, self.certificate = key, trusted, mine[0]

    @classmethod
    def open(cls, folder: Path, passphrase: Path | None = None) -> Self:
        """Opens the CA in `folder`. `passphrase`: its file, unless it is there too. Raises AuthorityUnusable."""
        bundle = folder / BUNDLE
        certificates = bundle if bundle.exists() else folder / CERTIFICATE
        return cls.load(certificates, folder / KEY, passphrase or folder / PASSPHRASE)

    @classmethod
    def load(cls, certificates: Path, key: Path, passphrase: Path | None) -> Self:
        """Opens a CA from its files; only a development CA has no `passphrase`. Raises AuthorityUnusable."""
        try:
            trusted = x509.load_pem_x509_certificates(read_pem(certificates))
            key_pem = read_pem(key)
        except OSError as error:
            raise AuthorityUnusable(f"{error.filename}: cannot be read: {error.strerror}") from None
        except UNREADABLE as error:
            raise AuthorityUnusable(f"{certificates} is not a PEM certificate ({type(error).__name__})") from None
        private_key = _load_key(key, key_pem, passphrase)
        try:
            return cls(private_key, trusted)
        except AuthorityUnusable:
            raise AuthorityUnusable(f"{key} is not the key of {certificates}") from None

    @classmethod
    def create(cls, folder: Path, name: str, replaced: bytes = b"") -> Self:
        """Creates a CA in a new folder. `replaced`: the CA that it replaces (PEM). Raises OSError."""
        folder.mkdir(mode=0o700, parents=True)
        authority, passphrase = cls.generate(name), secrets.token_urlsafe(32).encode()
        authority.save_key(folder / KEY, passphrase)
        write_durably(folder / PASSPHRASE, passphrase + b"\n")
        write_durably(folder / CERTIFICATE, authority.certificate_pem, 0o644)
        if replaced:
            write_durably(folder / BUNDLE, authority.certificate_pem + replaced, 0o644)
        return cls.open(folder)

    @classmethod
    def generate(cls, name: str) -> Self:
        """Creates a self-signed CA in memory."""
        key = generate_key()
        return cls(key, [_self_sign(key, name)])

    @property
    def certificate_pem(self) -> bytes:
        """The certificate of this CA."""
        return _pem(self.certificate)

    @property
    def trusted_pem(self) -> bytes:
        """The content of `ca.pem` for the owners of its certificates."""
        return b"".join(map(_pem, self.trusted))

    def has_expired(self) -> bool:
        """Whether the CA's own certificate has expired."""
        return self.certificate.not_valid_after_utc <= datetime.now(UTC)

    def save_key(self, path: Path, passphrase: bytes | None) -> None:
        """Writes the key (PKCS#8, mode 0600); only a development CA has no `passphrase`. Raises OSError."""
        replace_durably(path, private_pem(self._key, passphrase))

    def issue(self, subject: Subject, lifetime: timedelta = LEAF_LIFETIME) -> tuple[bytes, bytes]:
        """Returns a new certificate and its unencrypted private key, both PEM."""
        key = generate_key()
        return _pem(self.sign(key.public_key(), subject, lifetime)), private_pem(key)

    def sign(self, key: LeafKey, subject: Subject, lifetime: timedelta) -> x509.Certificate:
        """Returns a new certificate for a key that its owner keeps."""
        return self._sign_from_now(
            key, build_name(subject.common_name), subject.names(), lifetime, CLIENT_AND_SERVER
        )

    def renew(
        self,
        certificate: bytes,
        lifetime: timedelta = LEAF_LIFETIME,
        new_key: ec.EllipticCurvePublicKey | None = None,
    ) -> bytes:
        """Returns a new certificate (PEM) with the same names, usages, and key, unless a new one is given.

        Raises AuthorityUnusable unless this CA, or the one that it replaces, issued the old certificate.
        """
        try:
            old = x509.load_pem_x509_certificate(normalize_pem(certificate))
            if not any(is_issued_by(old, by) for by in self.trusted):
                raise ValueError
            key = new_key or old.public_key()
            names = list_names(old)
            usages = usages_of(old)
        except UNREADABLE:
            raise AuthorityUnusable("this CA did not issue the certificate, or it cannot be read") from None
        if not isinstance(key, LeafKey):
            raise AuthorityUnusable("the certificate's key is neither EC nor RSA")
        return _pem(self._sign_from_now(key, old.subject, names, lifetime, usages))

    def sign_for_period(
        self,
        key: LeafKey,
        owner: x509.Name,
        names: Sequence[x509.GeneralName],
        not_before: datetime,
        not_after: datetime,
        usages: x509.ExtendedKeyUsage = CLIENT_AND_SERVER,
    ) -> x509.Certificate:
        """Returns a new certificate with exactly this validity period (aware datetimes)."""
        return sign_leaf(self.certificate, self._key, key, owner, names, not_before, not_after, usages)

    def _sign_from_now(
        self,
        key: LeafKey,
        owner: x509.Name,
        names: Sequence[x509.GeneralName],
        lifetime: timedelta,
        usages: x509.ExtendedKeyUsage,
    ) -> x509.Certificate:
        now = datetime.now(UTC)
        begin = now - min(CLOCK_SLACK, lifetime / 10)
        end = min(now + lifetime, self.certificate.not_valid_after_utc)
        return self.sign_for_period(key, owner, names, begin, end, usages)


def create_successor(folder: Path, present: bytes) -> Authority:
    """Creates a CA in a new folder, to replace the present one (PEM). Raises OSError, AuthorityUnusable."""
    try:
        old = x509.load_pem_x509_certificate(normalize_pem(present))
        name = str(old.subject.get_attributes_for_oid(NameOID.COMMON_NAME)[0].value)
    except (IndexError, *UNREADABLE):
        raise AuthorityUnusable("it is not a PEM certificate with a common name") from None
    # TLS libraries find a CA by its name, so each needs its own: "example CA", "example CA 2", ...
    base, _, number = name.rpartition(" ")
    if not (base and number.isdecimal() and len(number) < 5):
        base, number = name, "1"
    return Authority.create(folder, f"{base[:58]} {int(number) + 1}", _pem(old))


def is_issued_by(certificate: x509.Certificate, by: x509.Certificate) -> bool:
    """Whether a CA has signed the certificate."""
    try:
        certificate.verify_directly_issued_by(by)
    except UNREADABLE:
        return False
    return True


def _read_passphrases(path: Path) -> list[bytes]:
    try:
        exposed = describe_exposure(path)
        candidates = list_candidates(path.read_bytes())
    except OSError as error:
        name = path if path.name == PASSPHRASE else describe_secret_file(path)
        raise AuthorityUnusable(f"passphrase file {name}: cannot be read: {error.strerror}") from None
    if exposed or not candidates:
        raise AuthorityUnusable(f"{path}: {exposed or 'is empty'}")
    return candidates


def _load_key(path: Path, pem: bytes, passphrase: Path | None) -> ec.EllipticCurvePrivateKey:
    if passphrase is not None:
        key = _decrypt_key(path, pem, passphrase)
    else:
        try:
            key = serialization.load_pem_private_key(pem, None)
        except UNREADABLE:
            raise AuthorityUnusable(f"{path} is not an unencrypted private key in PEM") from None
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise AuthorityUnusable(f"{path} does not hold an EC private key")
    return key


def _decrypt_key(path: Path, pem: bytes, passphrase: Path) -> PrivateKeyTypes:
    for candidate in _read_passphrases(passphrase):
        try:
            return serialization.load_pem_private_key(pem, candidate)
        except TypeError:
            raise AuthorityUnusable(
                f"{path} is not encrypted; encrypt it (openssl pkcs8 -topk8 -v2 aes-256-cbc) and delete the "
                "unencrypted key"
            ) from None
        except UNREADABLE:
            continue
    raise AuthorityUnusable(f"{path} cannot be decrypted with the passphrase in {passphrase}")


def certificate_request(subject: Subject) -> tuple[bytes, bytes]:
    """Returns a request (PKCS#10) for another CA and its unencrypted private key, both PEM."""
    key, request = create_request(build_name(subject.common_name), subject.names())
    return request.public_bytes(serialization.Encoding.PEM), key


def _pem(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(serialization.Encoding.PEM)


def _self_sign(key: ec.EllipticCurvePrivateKey, name: str) -> x509.Certificate:
    begin = datetime.now(UTC) - CLOCK_SLACK
    return (
        x509.CertificateBuilder()
        .subject_name(build_name(name))
        .issuer_name(build_name(name))
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(begin)
        .not_valid_after(begin + CA_LIFETIME)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(build_key_usage(key_cert_sign=True, crl_sign=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .sign(key, hashes.SHA256())
    )
