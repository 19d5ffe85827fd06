"""A node's certificate: replacement of its files, renewal, and warnings."""

import errno
import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

import msgspec
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from one_node.local_node import config as make_config
from qkms.fs import atomic
from qkms.pki.authority import Authority
from qkms.pki.development import DevelopmentPki, Identity
from qkms.pki.renewal import is_due
from qkms.tls import pair_files
from qkms_node.errors import QkmsError
from qkms_node.pki import tls_files
from qkms_node.pki.ca import Issued, sign_node
from qkms_node.pki.csr import check_csr
from qkms_node.service.enrolment.renewal import Certificates

DOMAIN = "qkms.dev"
LIFETIME = timedelta(days=90)


@dataclass(frozen=True)
class Paths:
    ca: Path
    certificate: Path
    private_key: Path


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
        patched.setattr(pair_files, "write_temporary", counted(atomic.write_temporary))
        patched.setattr(Path, "rename", counted(Path.rename))
        try:
            tls_files.replace_pair(paths, other.certificate.read_bytes(), other.private_key.read_bytes())
        except Crash:
            pass
        else:
            assert crash_before == 4
    tls_files.recover_replacement(paths)
    found = tls_files.read(paths)
    assert found.certificate == (old.certificate if crash_before < 3 else other.certificate.read_bytes())
    assert not [p for p in paths.certificate.parent.iterdir() if p.name.endswith(pair_files.TEMPORARY_SUFFIX)]
    assert paths.private_key.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("stuck", ["certificate", "private_key"])
def test_a_file_that_cannot_be_replaced_leaves_the_old_pair(authority, monkeypatch, stuck):
    paths = pair(authority)
    other = authority.issue(Identity("node", "node-2"))
    old = (paths.certificate.read_bytes(), paths.private_key.read_bytes())
    rename = Path.rename

    def refuse(source, target):
        if target == getattr(paths, stuck):
            raise OSError(errno.EBUSY, "busy")
        return rename(source, target)

    monkeypatch.setattr(Path, "rename", refuse)
    with pytest.raises(OSError, match="is a mount of its own"):
        tls_files.replace_pair(paths, other.certificate.read_bytes(), other.private_key.read_bytes())
    assert (paths.certificate.read_bytes(), paths.private_key.read_bytes()) == old
    assert not list(paths.certificate.parent.glob(f"*{pair_files.TEMPORARY_SUFFIX}"))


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
    ca = Authority.load(authority.certificate_path, tmp_path / "ca.key", tmp_path / "pass")
    clock = Clock(authority, ca, tmp_path, ends_in=timedelta(days=1))
    clock.now += timedelta(hours=20)
    before = tls_files.read(clock.paths).certificate
    await clock.certificates.step()
    assert clock.warnings() == ()
    assert tls_files.read(clock.paths).certificate != before


def test_a_certificate_that_peers_would_refuse_is_not_installed(authority: DevelopmentPki, tmp_path: Path) -> None:
    paths = pair(authority)
    before = tls_files.read(paths)
    foreign = DevelopmentPki(tmp_path / "other").issue(Identity("node", "node-1"))
    with pytest.raises(tls_files.TlsFilesInvalid, match="other nodes would refuse the new certificate"):
        tls_files.replace_pair(paths, foreign.certificate.read_bytes(), foreign.private_key.read_bytes())
    assert tls_files.read(paths) == before
    assert [
        path.name for path in paths.certificate.parent.iterdir() if path.name.endswith(pair_files.TEMPORARY_SUFFIX)
    ] == []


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

    async def renew(self, csr: bytes) -> Issued:
        self.asked += 1
        if self.refusal is not None:
            raise self.refusal
        return sign_node(
            self._ca,
            check_csr(csr, DOMAIN, "node-1", set()),
            DOMAIN,
            "node-1",
            {"localhost"},
            LIFETIME,
            self.asked,
        )


async def test_a_certificate_from_a_clock_that_was_ahead_is_replaced_at_once(authority, ca, tmp_path):
    clock = Clock(authority, ca, tmp_path, ends_in=LIFETIME)
    now = clock.now
    future = clock.now + timedelta(days=365)
    clock.now = future
    clock.refusal = QkmsError("CA_UNAVAILABLE", "no node signs")
    await clock.certificates.step()
    authority.issue(Identity("node", "node-1"), not_before=future, not_after=future + LIFETIME)
    clock.now = now
    await clock.certificates.step()
    assert clock.asked == 2, "the pause between attempts does not last a year"
    assert "is valid only from" in clock.warnings()[0]
    clock.now = now + timedelta(hours=1)
    clock.refusal = None
    await clock.certificates.step()
    assert tls_files.validity(clock.paths)[0] <= datetime.now(UTC)
    assert clock.warnings() == ()


async def test_a_certificate_is_renewed_after_a_third_of_its_lifetime(
    authority: DevelopmentPki, ca: Authority, tmp_path: Path
) -> None:
    clock = Clock(authority, ca, tmp_path, ends_in=timedelta(days=89))
    before = tls_files.read(clock.paths)
    await clock.certificates.step()
    clock.now += timedelta(days=28)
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


@pytest.mark.parametrize(("lifetime", "day"), [(3, 1), (90, 30), (120, 60), (360, 240)])
def test_a_renewal_allows_for_an_absence_but_wastes_no_long_certificate(lifetime, day):
    begin = datetime.now(UTC)
    end = begin + timedelta(days=lifetime)
    assert [is_due(begin, end, begin + timedelta(days=day, minutes=off)) for off in (-1, 1)] == [False, True]
