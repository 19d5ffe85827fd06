"""A node's certificate for a KME: the node warns before it expires, and never replaces it."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

from kmes.vendor_pki import Pair, Vendor
from qkms_node.config.qkd import KmeSection
from qkms_node.service.enrolment.renewal import KmeCertificates


def kme(name: str, sae: Pair | None = None) -> KmeSection:
    files = {} if sae is None else {"certificate": sae.certificate, "private_key": sae.private_key}
    return KmeSection(kme_id=name, kme_url="https://127.0.0.1:1", **files)


def test_expiry_is_reported_from_the_last_sixth_until_the_files_are_replaced(tmp_path: Path) -> None:
    vendor = Vendor(tmp_path)
    sae = vendor.issue("SAE 1")
    watched = KmeCertificates([kme("kms-a", sae), kme("kms-b")])
    end = sae.content.not_valid_after_utc
    sixth = (end - sae.content.not_valid_before_utc) / 6
    assert watched.warnings(end - sixth - timedelta(seconds=1)) == ()
    [warning] = watched.warnings(end - sixth)
    assert "for KME kms-a expires in 5 days" in warning
    assert f"replace {sae.certificate}" in warning
    [late] = watched.warnings(end)
    assert "has expired" in late
    sae.certificate.unlink()
    assert watched.warnings(end) == ()
    sae.certificate.write_bytes(vendor.issue("SAE 1").certificate.read_bytes())
    assert watched.warnings(datetime.now(UTC)) == ()
