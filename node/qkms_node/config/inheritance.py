"""Decides what a new node takes over from a member's configuration, and extracts it.

Every field is in one of three groups:

    own         describes one node; `join` writes it anew
    shared      equal on all nodes; comes from the enrolling node
    inherited   the seal, listeners, trust domains and duties; comes from the replaced or the enrolling node

The result names files, but never holds their content or any other secret.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec

from qkms.fs import lookup
from qkms.fs.redaction import HIDDEN, may_be_secret
from qkms_node.config.node import Config
from qkms_node.config.sections import Rule

OWN = frozenset(
    {
        "node",
        "cluster",
        "tls.ca",
        "tls.certificate",
        "tls.private_key",
        "tls.trust_domain",
        "ca.key_file",
        "ca.passphrase_file",
        "raft.listen",
        "raft.dial",
        "rpc.listen",
        "enrol.address",
    }
)
"""A node becomes a signing node once it runs, with a key of its own."""
SHARED = ("raft", "root", "access", "audit", "limits")
"""Without their own fields, and without paths, which are inherited."""
INHERITED = (
    "seal",
    "rpc",
    "tls",
    "qkd",
    "ca",
    "enrol",
    "northbound",
    "integrations",
    "metrics",
    "tracing",
    "log",
    "backup",
    "partners",
)

DUTIES = {
    "kme": "qkd",
    "partners": "partners",
    "enrolment": "enrol",
    "crypto": "rpc.crypto_listen",
    "metrics": "metrics",
    "backup": "backup",
    "vault": "integrations.vault",
    "xks": "integrations.xks",
    "kmip": "integrations.kmip",
    "etsi014": "northbound.etsi014",
    "skip": "northbound.skip",
    "tracing": "tracing",
    "archive": "audit.archive_dir",
}
"""What only some nodes do, and the section or field that makes a node do it."""
APPROVALS = "approvals"
"""The duty that a node with `access.approvers` reports, so that backups tell of it. `join` cannot leave it out."""
WITNESS_DUTIES = frozenset({"metrics", "tracing", "archive"})
"""The others need a root, or a machine that is trusted with one."""

DATA_DIR = "data"
SEAL_FILE = "seal.secret"


class Origin(msgspec.Struct, frozen=True):
    """The member whose settings a new node inherits. `same_site`: the new node is in its site."""

    id: str
    raft_address: str
    rpc_address: str
    witness: bool = False
    same_site: bool = False


class Inheritance(msgspec.Struct, frozen=True):
    """What the cluster sends to a new node.

    `replaces`: the member that it replaces, which is the origin if its settings are known. `seal_modes`: those of
    the members that hold roots.
    """

    origin: Origin
    settings: dict[str, Any]
    replaces: str = ""
    seal_modes: tuple[str, ...] = ()


def is_inherited(name: str) -> bool:
    """Whether a new node inherits the field with this dotted name."""
    return name in DUTIES.values() or (name.partition(".")[0] in INHERITED and name not in OWN)


def select_shared(config: Config) -> dict[str, dict[str, Any]]:
    """Returns the shared settings that are no defaults, because an older release knows fewer fields."""
    return {
        section: {
            field: msgspec.to_builtins(value)
            for field, value in _list_chosen(getattr(config, section))
            if (name := f"{section}.{field}") not in OWN and not is_inherited(name)
        }
        for section in SHARED
    }


def select_inherited(config: Config) -> dict[str, Any]:
    """Returns the inherited settings that are no defaults. Paths in the node's folder become relative."""
    inherited: dict[str, Any] = {
        name: {
            field: export(value, config)
            for field, value in _list_chosen(section)
            if is_inherited(f"{name}.{field}")
        }
        for name in (*INHERITED, *SHARED)
        if isinstance(section := getattr(config, name), msgspec.Struct)
    }
    inherited["partners"] = export(config.partners, config)
    if config.seal.secret_file is not None and not lookup.is_visible(config.seal.secret_file):
        inherited["seal"]["secret_file"] = SEAL_FILE  # the name may be the secret itself, given by mistake
    return {name: fields for name, fields in inherited.items() if fields}


def list_duties(settings: Mapping[str, Any]) -> tuple[str, ...]:
    """Returns the names of the duties that these settings give a node."""
    return tuple(duty for duty, name in DUTIES.items() if look_up(settings, name) is not None)


def look_up(settings: Mapping[str, Any], name: str) -> Any:
    """Returns the section or field with this dotted name, or None."""
    found: Any = settings
    for part in name.split("."):
        found = found.get(part) if isinstance(found, Mapping) else None
    return found


def _list_chosen(section: msgspec.Struct) -> Iterator[tuple[str, Any]]:
    for field in msgspec.structs.fields(section):
        default = field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
        if (value := getattr(section, field.name)) != default:
            yield field.name, value


def export(value: Any, config: Config) -> Any:
    """Returns a setting of `config` as plain values, without defaults, and without URLs that may be secret."""
    match value:
        case Rule():  # a node refuses an allow that leaves out its keys
            return {
                field: export(chosen, config) for field, chosen in (*_list_chosen(value), ("keys", value.keys))
            }
        case msgspec.Struct():
            return {field: export(chosen, config) for field, chosen in _list_chosen(value)}
        case tuple():
            return [export(item, config) for item in value]
        case Path():
            with suppress(ValueError):
                return str(DATA_DIR / value.relative_to(config.node.data_dir))
            with suppress(ValueError):
                return str(value.relative_to(config.tls.certificate.parent))
            return str(value)
        case str() if value.startswith(("https://", "http://")):
            return _hide_credentials(value)
    return value


def _hide_credentials(url: str) -> str:
    """A user name, password, query or random part of the path may be a credential."""
    is_suspect = any(sign in url for sign in "@?#") or any(map(may_be_secret, url.split("/")[3:]))
    return f"https://{HIDDEN}" if is_suspect else url
