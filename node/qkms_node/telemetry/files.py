"""Metrics of files and the disk they are on: when certificates expire, and the size of the disk."""

import re
import shutil
import ssl
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from qkms.fs import lookup
from qkms.fs.pem import read_pem
from qkms.pki.intermediates import CaFiles, read_intermediate
from qkms.tls import describe_certificate
from qkms_node.config.certificate_files import list_certificate_files
from qkms_node.config.node import Config
from qkms_node.telemetry.state import gauge
from qkms_qkd.http.tls import read_ca

_CERTIFICATE = re.compile(r"^-----BEGIN CERTIFICATE-----[^-]*-----END CERTIFICATE-----", re.MULTILINE)


class FileState(Collector):
    """Reads the files when scraped, because they are replaced while the node runs."""

    def __init__(self, config: Config) -> None:
        self._data_dir = config.node.data_dir
        self._chains = [CaFiles.beside(config.tls.private_key).chain]
        if config.ca is not None and config.ca.key_file and config.ca.passphrase_file:
            self._chains.append(CaFiles(config.ca.key_file, config.ca.passphrase_file).chain)
        self._certificates = list_certificate_files(config)

    def collect(self) -> Iterator[Metric]:
        """Yields the metrics of one scrape. Leaves out files that cannot be read."""
        expiry = GaugeMetricFamily(
            "qkms_certificate_expiry_timestamp_seconds",
            "Unix time at which a certificate expires: of the node, its CAs, its listeners, and those for a KME.",
            labels=("certificate", "kme"),
        )
        chain = next(filter(lookup.is_visible, self._chains), None)
        own = {} if chain is None else {("intermediate_ca", ""): chain}
        for labels, path in (self._certificates | own).items():
            # A CA file lists intermediates that may have been replaced long ago.
            end = earliest_expiry(path, with_intermediates=labels in own or not labels[0].endswith("ca"))
            if end is not None:
                expiry.add_metric(labels, end.timestamp())
        yield expiry
        with suppress(OSError):  # a failing disk must not hide the other metrics
            size = shutil.disk_usage(self._data_dir).total
            yield gauge("qkms_disk_size_bytes", "Size of the disk with this node's data.", size)


def earliest_expiry(path: Path, *, with_intermediates: bool = True) -> datetime | None:
    """The earliest end of validity among the certificates of a PEM file: a chain is only valid as a whole."""
    try:
        found = map(ssl.PEM_cert_to_DER_cert, _CERTIFICATE.findall(read_pem(read_ca(path)).decode()))
        counted = [der for der in found if with_intermediates or not read_intermediate(der)]
        end = min(ssl.cert_time_to_seconds(describe_certificate(der)["notAfter"]) for der in counted)
    except OSError, ValueError:
        return None
    return datetime.fromtimestamp(end, UTC)
