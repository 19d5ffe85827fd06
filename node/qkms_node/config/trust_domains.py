"""Checks `[[tls.trust_domains]]` and their bundles."""

from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509

from qkms.crypto.unreadable import UNREADABLE
from qkms.fs.pem import read_pem
from qkms.pki.chains import leads_to
from qkms.sentences import Text, add_setting
from qkms.tls import TlsFilesError
from qkms_node.access.ca_bundles import read_bundle
from qkms_node.config.fields import ConfigError
from qkms_node.config.sections import TlsSection, TrustDomain

FIELD = "tls.trust_domains"


def check_trust_domains(path: Path, tls: TlsSection) -> None:
    """Validates the names. Raises ConfigError."""
    names = [domain.name for domain in tls.trust_domains]
    for name in names:
        if name == tls.trust_domain.lower():
            raise ConfigError(
                f"{path}: {FIELD}: {name} is the cluster's own trust domain, in which a CA can name operators and "
                "nodes; give the workloads another one"
            )
        if names.count(name) > 1:
            raise ConfigError(f"{path}: {FIELD}: {name} is listed twice; put all its CAs into one file")


def find_bundle_errors(tls: TlsSection) -> Iterator[str]:
    """Yields a problem for each domain whose workloads are all refused."""
    for domain in tls.trust_domains:
        try:
            cas, problem = read_bundle(domain.ca)
        except TlsFilesError as error:
            yield add_setting(FIELD, str(error))
            continue
        if cas and all(ca.not_valid_after_utc < datetime.now(UTC) for ca in cas):
            problem = "has only expired CAs"
        if problem:
            problem = f"{domain.ca} {problem}, so no workload of {domain.name} is accepted"
            yield add_setting(FIELD, Text(problem, "supply its bundle"))


def find_bundle_warnings(tls: TlsSection, admins: tuple[str, ...]) -> Iterator[str]:
    """Yields each setting that gives a foreign CA more or less power than it seems to."""
    for domain in tls.trust_domains:
        if _is_trusted_by_cluster(domain, tls.ca):
            problem = f"a CA of {domain.name} is also trusted through {tls.ca}, so it can name operators and nodes"
            step = "remove it from there, or use a CA that is independent of the cluster's"
            yield add_setting(FIELD, Text(problem, step))
        for admin in admins:
            if admin.startswith(f"spiffe://{domain.name}/"):
                problem = f"{admin} cannot administer, because {domain.name} is a foreign trust domain"
                step = "remove it, or name an operator of the cluster's own CA instead"
                yield add_setting("access.admin", Text(problem, step))


def _is_trusted_by_cluster(domain: TrustDomain, cluster_ca: Path) -> bool:
    with suppress(OSError, TlsFilesError, *UNREADABLE):  # reported elsewhere
        cas = read_bundle(domain.ca).cas
        trusted = x509.load_pem_x509_certificates(read_pem(cluster_ca))
        keys = [each.public_key() for each in trusted]
        return any(ca.public_key() in keys or leads_to([ca, *cas], trusted) for ca in cas)
    return False
