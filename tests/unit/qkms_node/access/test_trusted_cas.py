"""The fingerprints in a CA file follow the file, and an unreadable file trusts nobody."""

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256

from qkms.pki.development import DevelopmentPki
from qkms_node.access import trusted_cas

BROKEN = b"-----BEGIN CERTIFICATE-----\nA\n-----END CERTIFICATE-----\n"


@pytest.mark.parametrize("damage", [None, b"", b"\xff\x00", BROKEN])
def test_only_a_readable_file_trusts(tmp_path, monkeypatch, damage):
    monkeypatch.setattr(trusted_cas, "RECHECK_S", 0)
    path = DevelopmentPki(tmp_path).certificate_path
    pem = path.read_bytes()
    fingerprint = x509.load_pem_x509_certificate(pem).fingerprint(SHA256()).hex()
    trusted = trusted_cas.TrustedCas(path)
    assert fingerprint in trusted
    path.unlink()
    if damage is not None:
        path.write_bytes(damage)
    assert fingerprint not in trusted
    (renewed := tmp_path / "renewed").write_bytes(
        ("a comment\r\n" + pem.decode().replace("\n", "\r\n")).encode("utf-16")
    )
    renewed.replace(path)
    assert fingerprint in trusted
