"""Metrics of certificates: when each expires, read anew at each scrape."""

from pathlib import Path

from cryptography import x509

from basics.sample_files import NODE_TOML
from qkms.pki.development import DevelopmentPki, Identity
from qkms_node.config.node import load
from qkms_node.telemetry.files import FileState


def expiries(state: FileState) -> dict[tuple[str, str], float]:
    (metric,) = [found for found in state.collect() if found.name == "qkms_certificate_expiry_timestamp_seconds"]
    return {(sample.labels["certificate"], sample.labels["kme"]): sample.value for sample in metric.samples}


def end_of(path: Path) -> float:
    return x509.load_pem_x509_certificate(path.read_bytes()).not_valid_after_utc.timestamp()


def test_the_expiry_of_every_certificate_is_reported(tmp_path: Path) -> None:
    authority = DevelopmentPki(tmp_path / "pki")
    node, sae = (authority.issue(Identity("node", name)) for name in ("node-1", "sae"))
    text = NODE_TOML.replace('"ca.pem"', f'"{node.ca}"').replace('"node.pem"', f'"{node.certificate}"')
    own = f'certificate = "{sae.certificate}"\nprivate_key = "{sae.private_key}"\n'
    path = tmp_path / "node.toml"
    path.write_text(text.replace("[northbound]\n", own + "[northbound]\n", 1))
    state = FileState(load(path))
    wanted = {
        ("node", ""): end_of(node.certificate),
        ("ca", ""): end_of(node.ca),
        ("kme", "kme-1"): end_of(sae.certificate),
    }
    assert expiries(state) == wanted
    # A file with a chain expires with its first certificate; an unreadable one has no expiry.
    node.certificate.write_bytes(node.ca.read_bytes() + sae.certificate.read_bytes())
    sae.certificate.write_text("damaged")
    assert expiries(state) == {("node", ""): wanted["kme", "kme-1"], ("ca", ""): wanted["ca", ""]}
