"""Certificates of nodes: requests, replacement, renewal, and warnings."""

import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

import msgspec
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from structlog.testing import capture_logs

from local_node import config as make_config
from qkms.fs import atomic
from qkms.pki.authority import Authority, AuthorityUnusable
from qkms.pki.development import DevelopmentPki, Identity
from qkms.pki.leaf import named
from qkms.tls import pair_files
from qkms_node.errors import QkmsError
from qkms_node.pki import tls_files
from qkms_node.pki.ca import load_ca, sign_node
from qkms_node.pki.csr import CsrRefused, check_csr, hosts_of, make_csr
from qkms_node.service.cluster.certificates import Certificates

DOMAIN = "qkms.dev"
HOSTS = {"10.0.0.4", "node-4.example"}
LIFETIME = timedelta(days=90)


@dataclass(frozen=True)
class Paths:
    ca: Path
    certificate: Path
    private_key: Path


@pytest.fixture
def authority(tmp_path: Path) -> DevelopmentPki:
    return DevelopmentPki(tmp_path / "pki")


@pytest.fixture
def ca(authority: DevelopmentPki, tmp_path: Path) -> Authority:
    (tmp_path / "pass").touch(mode=0o600)
    (tmp_path / "pass").write_bytes(b"a passphrase\n")
    authority.authority.save_key(tmp_path / "ca.key", b"a passphrase")
    return load_ca(authority.certificate_path, tmp_path / "ca.key", tmp_path / "pass").get_current()


def request(
    *names: x509.GeneralName, common: str = "node-4", key: ec.EllipticCurvePrivateKey | None = None
) -> bytes:
    builder = x509.CertificateSigningRequestBuilder().subject_name(named(common))
    if names:
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    signed = builder.sign(key or ec.generate_private_key(ec.SECP256R1()), hashes.SHA256())
    return signed.public_bytes(serialization.Encoding.DER)


def altered(csr: bytes) -> bytes:
    """Changes the last byte, which belongs to the signature."""
    return csr[:-1] + bytes([csr[-1] ^ 1])


def uri(name: str = "node/node-4", domain: str = DOMAIN) -> x509.UniformResourceIdentifier:
    return x509.UniformResourceIdentifier(f"spiffe://{domain}/{name}")


def test_a_nodes_request_is_signed_with_the_hosts_it_may_have(ca: Authority, authority: DevelopmentPki) -> None:
    _, csr = make_csr(DOMAIN, "node-4")
    leaf = x509.load_der_x509_certificate(
        sign_node(ca, check_csr(csr, DOMAIN, "node-4", HOSTS), DOMAIN, "node-4", HOSTS, LIFETIME)
    )
    leaf.verify_directly_issued_by(x509.load_pem_x509_certificate(authority.certificate_path.read_bytes()))
    assert hosts_of(leaf.public_bytes(serialization.Encoding.PEM)) == HOSTS
    left = leaf.not_valid_after_utc - datetime.now(UTC)
    assert timedelta(days=89) < left <= LIFETIME


def test_a_request_may_name_the_nodes_own_hosts() -> None:
    check_csr(request(uri(), x509.DNSName("node-4.example")), DOMAIN, "node-4", HOSTS)


@pytest.mark.parametrize(
    ("csr", "complaint"),
    [
        (lambda: b"", "not a readable PKCS#10 request"),
        (lambda: bytes(5000), "5000 bytes"),
        (lambda: altered(request(uri())), "not a readable PKCS#10 request|signature"),
        (request, "no subject alternative name"),
        (lambda: request(uri(), common="node-1"), "common name is node-1"),
        (lambda: request(uri("node/node-1")), "URI names"),
        (lambda: request(uri("operator/admin")), "URI names"),
        (lambda: request(uri(), uri("operator/admin")), "URI names"),
        (lambda: request(uri(domain="other")), "URI names"),
        (lambda: request(uri(), x509.DNSName("bank.example")), "names bank.example"),
        (lambda: request(uri(), x509.RFC822Name("a@b.example")), "names a@b.example"),
        (lambda: request(uri(), key=ec.generate_private_key(ec.SECP384R1())), "not EC P-256"),
        (lambda: request(uri(), key=rsa.generate_private_key(65537, 2048)), "not EC P-256"),
    ],
)
def test_a_request_for_more_than_the_node_may_have_is_refused(csr: Callable[[], bytes], complaint: str) -> None:
    with pytest.raises(CsrRefused, match=complaint):
        check_csr(csr(), DOMAIN, "node-4", HOSTS)


def test_an_unencrypted_or_readable_ca_key_is_refused(
    ca: Authority, authority: DevelopmentPki, tmp_path: Path
) -> None:
    passphrase = tmp_path / "pass"

    def opened(key: Path) -> None:
        load_ca(authority.certificate_path, key, passphrase)

    with pytest.raises(AuthorityUnusable, match="is not encrypted"):
        opened(authority.key_path)
    with pytest.raises(AuthorityUnusable, match="cannot be read"):
        opened(tmp_path / "gone")
    other = DevelopmentPki(tmp_path / "other")
    other.authority.save_key(tmp_path / "other.key", b"a passphrase")
    with pytest.raises(AuthorityUnusable, match="is not the key of"):
        opened(tmp_path / "other.key")
    passphrase.write_bytes(b"another")
    with pytest.raises(AuthorityUnusable, match="cannot be decrypted"):
        opened(tmp_path / "ca.key")
    passphrase.chmod(0o644)
    with pytest.raises(AuthorityUnusable, match="set it to 0600"):
        opened(tmp_path / "ca.key")


def test_previous_ca_signs_until_the_replaced_files_match(tmp_path: Path) -> None:
    old, new = (Authority.create(tmp_path / name, name) for name in ("old", "new"))
    names = ("ca.pem", "ca.key", "ca.passphrase")
    ca = load_ca(*(tmp_path / "old" / name for name in names))
    with capture_logs() as logs:
        for name in names:
            assert ca.get_current().certificate == old.certificate
            (tmp_path / "new" / name).replace(tmp_path / "old" / name)
        assert ca.get_current().certificate == new.certificate
    assert [line["event"] for line in logs] == ["ca.unusable", "ca.unusable", "ca.reloaded"]
    assert logs[-1]["subject"] == "CN=new"


def pair(authority: DevelopmentPki, ends_in: timedelta = LIFETIME) -> Paths:
    now = datetime.now(UTC)
    made = authority.issue(Identity("node", "node-1"), not_before=now - timedelta(days=1), not_after=now + ends_in)
    return Paths(made.ca, made.certificate, made.private_key)


class Crash(Exception):
    pass


@pytest.mark.parametrize("crash_before", range(5))
def test_a_crash_during_a_replacement_leaves_a_matching_pair(
    authority: DevelopmentPki, monkeypatch: pytest.MonkeyPatch, crash_before: int
) -> None:
    """The steps are two temporary files and two renames; the process may die before each."""
    paths = pair(authority)
    old = tls_files.read(paths)
    other = authority.issue(Identity("node", "node-2"))
    steps = 0

    def counted(original: Callable[..., object]) -> Callable[..., object]:
        def step(*arguments: object) -> object:
            nonlocal steps
            if steps == crash_before:
                raise Crash
            steps += 1
            return original(*arguments)

        return step

    with monkeypatch.context() as patched:
        patched.setattr(pair_files, "write_durably", counted(atomic.write_durably))
        patched.setattr(Path, "rename", counted(Path.rename))
        try:
            tls_files.replace_pair(paths, other.certificate.read_bytes(), other.private_key.read_bytes())
        except Crash:
            pass
        else:
            assert crash_before == 4
    tls_files.settle(paths)
    found = tls_files.read(paths)
    assert found.certificate == (old.certificate if crash_before < 3 else other.certificate.read_bytes())
    assert not [p for p in paths.certificate.parent.iterdir() if p.name.endswith(pair_files.ASIDE)]
    assert paths.private_key.stat().st_mode & 0o777 == 0o600


def made_elsewhere(authority: DevelopmentPki, subject_key_id: x509.SubjectKeyIdentifier | None) -> None:
    """Gives the CA another certificate for its key, as other software would create it."""
    key = serialization.load_pem_private_key(authority.key_path.read_bytes(), None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    old = x509.load_pem_x509_certificate(authority.certificate_path.read_bytes())
    builder = x509.CertificateBuilder(old.issuer, old.subject, key.public_key(), old.serial_number)
    builder = builder.not_valid_before(old.not_valid_before_utc).not_valid_after(old.not_valid_after_utc)
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
    if subject_key_id is not None:
        builder = builder.add_extension(subject_key_id, critical=False)
    made = builder.sign(key, hashes.SHA256())
    authority.certificate_path.write_bytes(made.public_bytes(serialization.Encoding.PEM))


@pytest.mark.parametrize("subject_key_id", [None, x509.SubjectKeyIdentifier(b"any twenty bytes here")])
async def test_certificates_of_an_external_ca_are_accepted(
    authority: DevelopmentPki, tmp_path: Path, subject_key_id: x509.SubjectKeyIdentifier | None
) -> None:
    made_elsewhere(authority, subject_key_id)
    (tmp_path / "pass").touch(mode=0o600)
    (tmp_path / "pass").write_bytes(b"a passphrase\n")
    authority.authority.save_key(tmp_path / "ca.key", b"a passphrase")
    ca = load_ca(authority.certificate_path, tmp_path / "ca.key", tmp_path / "pass").get_current()
    clock = Clock(authority, ca, tmp_path, ends_in=timedelta(days=1))
    clock.now += timedelta(hours=20)
    before = tls_files.read(clock.paths).certificate
    await clock.certificates.step()
    assert clock.warnings() == ()
    assert tls_files.read(clock.paths).certificate != before


def test_a_certificate_that_peers_would_refuse_is_not_installed(authority: DevelopmentPki, tmp_path: Path) -> None:
    paths = pair(authority)
    before = tls_files.read(paths)
    stranger = DevelopmentPki(tmp_path / "other").issue(Identity("node", "node-1"))
    with pytest.raises(tls_files.TlsFilesInvalid, match="other nodes would refuse the new certificate"):
        tls_files.replace_pair(paths, stranger.certificate.read_bytes(), stranger.private_key.read_bytes())
    assert tls_files.read(paths) == before
    assert [path.name for path in paths.certificate.parent.iterdir() if path.name.endswith(pair_files.ASIDE)] == []


class Clock:
    """A clock, and the answer to a certificate request."""

    def __init__(self, authority: DevelopmentPki, ca: Authority, tmp_path: Path, ends_in: timedelta) -> None:
        paths = pair(authority, ends_in)
        material = authority.issue(Identity("service", "unused"))
        settings = make_config(tmp_path, material, ())
        self.paths = paths
        self.now = datetime.now(UTC)
        self.asked = 0
        self.refusal: QkmsError | None = None
        self._ca = ca
        tls = msgspec.structs.replace(settings.tls, certificate=paths.certificate, private_key=paths.private_key)
        self.certificates = Certificates(msgspec.structs.replace(settings, tls=tls), self.renew, lambda: self.now)

    def warnings(self) -> tuple[str, ...]:
        return self.certificates.warnings

    async def renew(self, csr: bytes) -> bytes:
        self.asked += 1
        if self.refusal is not None:
            raise self.refusal
        return sign_node(
            self._ca, check_csr(csr, DOMAIN, "node-1", set()), DOMAIN, "node-1", {"localhost"}, LIFETIME
        )


async def test_a_certificate_is_renewed_when_a_third_of_its_lifetime_is_left(
    authority: DevelopmentPki, ca: Authority, tmp_path: Path
) -> None:
    clock = Clock(authority, ca, tmp_path, ends_in=timedelta(days=89))
    before = tls_files.read(clock.paths)
    await clock.certificates.step()
    clock.now += timedelta(days=58)
    await clock.certificates.step()
    assert clock.asked == 0
    clock.now += timedelta(days=2)
    await clock.certificates.step()
    assert clock.asked == 1
    assert clock.certificates.warnings == ()
    after = tls_files.read(clock.paths)
    assert after.certificate != before.certificate
    assert after.private_key != before.private_key


async def test_a_failed_renewal_warns_with_the_reason_until_the_certificate_expires(
    authority: DevelopmentPki, ca: Authority, tmp_path: Path
) -> None:
    clock = Clock(authority, ca, tmp_path, ends_in=timedelta(days=89))
    clock.refusal = QkmsError("CA_UNAVAILABLE", "no node signed")
    clock.now += timedelta(days=73)
    await clock.certificates.step()
    assert not clock.warnings()
    clock.now += timedelta(days=2)
    await clock.certificates.step()
    [warning] = clock.warnings()
    assert "expires in 14 days" in warning or "expires in 13 days" in warning
    assert "renewal fails: no node signed" in warning
    asked = clock.asked
    await clock.certificates.step()
    assert clock.asked == asked, "it does not retry at once"
    clock.now += timedelta(days=20)
    assert "has expired" in clock.warnings()[0]


async def test_externally_renewed_files_are_reloaded(
    authority: DevelopmentPki, ca: Authority, tmp_path: Path
) -> None:
    clock = Clock(authority, ca, tmp_path, ends_in=timedelta(days=1))
    pair(authority, timedelta(days=500))
    await clock.certificates.step()
    assert clock.asked == 0
    assert clock.certificates.expire_ms > (clock.now + timedelta(days=400)).timestamp() * 1000


def test_files_that_could_not_be_read_are_read_again_with_another_mode(authority: DevelopmentPki) -> None:
    material = authority.issue(Identity("node", "node-4"))
    seen = tls_files.stamp(material)
    time.sleep(0.02)  # file systems count time in steps
    material.private_key.chmod(0o640)
    assert tls_files.stamp(material) != seen
