"""Announces the end of the certificates in files that no node renews: of listeners, for KMEs, and of other CAs."""

from collections.abc import Iterator
from datetime import datetime

from qkms.findings import Report
from qkms.fs.atomic import stamp
from qkms.pki.renewal import is_expiring, needs_notice
from qkms_node.config.certificate_files import list_certificate_files
from qkms_node.config.node import Config
from qkms_node.pki.expiry import describe_end, read_validities


def list_expiring_files(config: Config, now: datetime) -> Iterator[Report]:
    """Leaves out the node's own certificate and CAs, and what `KmeCertificates` reports."""
    files = {path: use for (use, _), path in list_certificate_files(config).items()}
    files |= {domain.ca: "ca" for domain in config.tls.trust_domains}
    for path, use in files.items():
        if path in (config.tls.certificate, config.tls.ca):
            continue
        try:
            validities = read_validities(path, stamp(path))
        except OSError:  # the findings `file-unusable` and `trust-domain` say so
            continue
        is_ca = use.endswith("ca")
        # A bundle may keep CAs that expired long ago.
        current = [each for each in validities if each[1] > now] if is_ca else []
        for begin, end in sorted(current or validities, key=lambda each: each[1]):
            if needs_notice(begin, end, now) and not (use == "kme" and is_expiring(begin, end, now)):
                code, what = ("ca-expiring", "a CA") if is_ca else ("certificate-expiring", "the certificate")
                yield Report(code, describe_end(f"{what} in {path}", end, now))
                break
