"""Remembers outside `data_dir` which peers have no QKD link, and which are witnesses.

A node must know that to connect, and to get the ledger from a member that it can trust.

The file is next to the member file. It matters only until the node has caught up, so unlike that file, it may be
damaged or deleted.
"""

from pathlib import Path

import msgspec
import structlog

from qkms.fs.atomic import replace_durably
from qkms_node.config.node import Config
from qkms_node.ledger.sites.records import DeclarationRecord
from qkms_qkd.unreadable import UNREADABLE

log = structlog.get_logger(__name__)


class KnownSites(msgspec.Struct, frozen=True):
    """The content of the site file.

    Attributes:
        revision: The revision of the ledger that the file was written from.
        unlinked: The peers that had no QKD link to this node at that revision.
        configured: The topology that [cluster] declared at that time.
    """

    revision: int
    unlinked: tuple[str, ...]
    configured: DeclarationRecord | None
    witnesses: tuple[str, ...] = ()


def site_file(config: Config) -> Path:
    """The path of the file. Several nodes may share a folder of certificates."""
    return config.tls.certificate.with_name(f"{config.cluster.id}.{config.node.id}.sites.json")


def load_sites(config: Config) -> KnownSites | None:
    """Returns the remembered sites, if any. Without them, the configuration decides."""
    path = site_file(config)
    try:
        return msgspec.json.decode(path.read_bytes(), type=KnownSites)
    except FileNotFoundError:
        return None
    except OSError as error:
        problem = f"cannot be read: {error.strerror}"
    except UNREADABLE:
        problem = "is damaged; delete it, and the node writes a new one"
    log.warning("membership.site_file_ignored", problem=f"{path}: {problem}")
    return None


def list_known_witnesses(config: Config, sites: KnownSites | None) -> frozenset[str]:
    """Returns the witnesses that a node knows of without its ledger."""
    configured = (member.id for member in config.cluster.members if member.witness)
    return frozenset((*configured, *(sites.witnesses if sites else ())))


def save_sites(config: Config, sites: KnownSites | None) -> None:
    """Replaces the remembered sites. Raises OSError."""
    if sites is not None:
        replace_durably(site_file(config), msgspec.json.format(msgspec.json.encode(sites)), 0o644)
    else:
        site_file(config).unlink(missing_ok=True)
