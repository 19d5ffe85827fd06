"""Remembers outside `data_dir` that this node has had a ledger, so that a missing disk starts no new cluster.

The mark is next to the node's certificate or, if that folder is read-only, next to `data_dir`. In a
container both are on the volume, so the operator adds the mark to the folder of `serve --secrets`.
"""

from contextlib import suppress
from pathlib import Path

from qkms.fs.atomic import replace_durably
from qkms_node.config.node import Config
from qkms_node.service.cluster.member_file import load_members

_CONTENT = b"This node has had data. While this file exists, it does not bootstrap a new cluster.\n"


class DataMissing(Exception):
    """The only member of a cluster has lost its data; the message says what to do."""

    code = "DATA_MISSING"


def list_marks(config: Config) -> list[Path]:
    """Returns the marks that exist. Raises OSError."""
    return [path for path in list_places(config) if path.exists()]


def save_mark(config: Config) -> None:
    """Writes the mark unless there is one. Raises OSError if no place can be written."""
    if list_marks(config):
        return
    *preferred, last = list_places(config)
    for path in preferred:
        with suppress(OSError):
            replace_durably(path, _CONTENT, 0o644)
            return
    replace_durably(last, _CONTENT, 0o644)


def may_bootstrap(config: Config) -> bool:
    """Whether this node is new, or its operator has asked for an empty cluster to restore into."""
    return config.cluster.await_restore or not list_marks(config)


def explain_missing_data(config: Config) -> str:
    """Says what to do about a node that may not bootstrap, and has no data."""
    marks = " and ".join(str(mark.readlink() if mark.is_symlink() else mark) for mark in list_marks(config))
    return (
        f"{config.node.id} has run before, but {config.node.data_dir} has none of its data, so it bootstraps no "
        "new cluster. If a disk is not mounted, stop the node, mount it, and start again. If all data is lost, "
        f"set await_restore = true in [cluster] to restore a backup, or delete {marks} to begin without keys"
    )


def require_data(config: Config) -> None:
    """Raises DataMissing if the node may not bootstrap, and has neither data nor a peer to get it from.

    Call it before anything is written to `data_dir`, which may be a bare mount point. Raises ConfigError, OSError.
    """
    is_alone = len(config.cluster.members) == 1 and not config.cluster.joining
    if not is_alone or may_bootstrap(config) or (config.node.data_dir / "raft" / "journal").is_dir():
        return
    if not load_members(config):
        raise DataMissing(
            f"{explain_missing_data(config)}. If the cluster has other members, add them to [[cluster.members]], "
            "and set joining = true"
        )


def list_places(config: Config) -> list[Path]:
    """Best first. Several nodes may share a folder, and a place in `data_dir` would vanish with it."""
    name, data_dir = f"{config.cluster.id}.{config.node.id}.bootstrapped", config.node.data_dir
    beside_certificate = config.tls.certificate.with_name(name)
    places = [] if beside_certificate.is_relative_to(data_dir) else [beside_certificate]
    return list(dict.fromkeys([*places, data_dir.parent / name]))
