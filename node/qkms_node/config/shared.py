"""The settings that should be equal on all nodes, as text that `qkms status` compares."""

import hashlib
from collections.abc import Iterator
from functools import cache, lru_cache
from pathlib import Path
from typing import get_args

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes

from qkms.crypto.unreadable import UNREADABLE
from qkms.fs.pem import read_pem
from qkms.pki.chains import find_issuers
from qkms.tls import TlsFilesError
from qkms_node.access.ca_bundles import read_bundle
from qkms_node.config.fields import Address, Section
from qkms_node.config.node import Config
from qkms_node.config.sections import TrustDomain

ON_ALL_NODES = ("limits", "access", "tls", "ca", "audit.on_failure", "raft.require_hybrid")
ON_ROOT_HOLDERS = ("root", "northbound", "integrations", "seal.mode", "raft.link_keys")
"""Sections with all their fields, and single fields. Files and listen addresses belong to one machine."""
_COMPARED_ELSEWHERE = ("root.policy",)
"""The ledger's policy overrides it; a node warns if its own value matters."""
_CA_FILES = (".ca", ".client_ca")
_DIGITS = 8
_list_fields = cache(msgspec.structs.fields)


def describe_shared(config: Config) -> dict[str, str]:
    """Returns each value by its name in node.toml; sections that this node lacks are left out.

    Lists appear as digests, because services may read the status, and need not learn who administers the cluster.
    """
    shared = tuple(f"{name}." for name in (*ON_ALL_NODES, *(() if config.me.witness else ON_ROOT_HOLDERS)))
    described = {}
    for name, kinds, value in _flatten("", config):
        if not f"{name}.".startswith(shared) or name in _COMPARED_ELSEWHERE:
            continue
        if name == "tls.trust_domains":
            described[name] = _describe(tuple(map(_describe_domain, config.tls.trust_domains)))
        elif name.endswith(_CA_FILES) and isinstance(value, Path):
            described[name] = _describe_cas(value)
        elif name.endswith(_CA_FILES) or not (Path in kinds or Address in kinds):
            described[name] = _describe(value)
    return described


def _flatten(prefix: str, section: Section) -> Iterator[tuple[str, tuple[object, ...], object]]:
    """Yields the name, the possible types and the value of each field."""
    for field in _list_fields(type(section)):
        value = getattr(section, field.name)
        kinds = (field.type, *get_args(field.type))
        if isinstance(value, Section):
            yield from _flatten(f"{prefix}{field.name}.", value)
        elif value is not None or not any(isinstance(kind, type) and issubclass(kind, Section) for kind in kinds):
            yield prefix + field.name, kinds, value


def _describe(value: object) -> str:
    if isinstance(value, dict):
        value = tuple((name, entry) for name, entries in value.items() for entry in entries)
    if isinstance(value, tuple):
        entries = sorted({msgspec.json.encode(entry) for entry in value})  # their order has no effect
        return f"a list of {len(entries)} ({hashlib.sha256(b''.join(entries)).hexdigest()[:_DIGITS]})"
    return "unset" if value is None else msgspec.json.encode(value).decode().strip('"')


def _describe_domain(domain: TrustDomain) -> tuple[str, list[bytes]]:
    try:
        return domain.name, sorted(ca.fingerprint(hashes.SHA256()) for ca in read_bundle(domain.ca).cas)
    except TlsFilesError:
        return domain.name, []


def _describe_cas(path: Path) -> str:
    try:
        return _describe_anchors(read_pem(path))
    except (OSError, *UNREADABLE):
        return "no readable CA"


@lru_cache(maxsize=16)
def _describe_anchors(pem: bytes) -> str:
    certificates = x509.load_pem_x509_certificates(pem)
    # The intermediates of a listed root add no trust, and differ with the age of the file.
    anchors = (each for each in certificates if not find_issuers(each, certificates))
    return _describe(tuple(each.fingerprint(hashes.SHA256()) for each in anchors))
