"""What the Helm chart gives the pod of every node: its host name, and its mounts."""

import re
from pathlib import Path

from qkms.addresses import split_address
from qkms_node.config.sections import Member

BACKUP_DIR = Path("/mnt/backups")
LISTENERS = "listeners"
"""The Secret that all nodes get, and its place in a node's folder."""
LABEL = r"[a-z0-9](?:[a-z0-9-]*[a-z0-9])?"
HOST = re.compile(rf"(?P<node>{LABEL})\.qkms\.(?P<namespace>{LABEL})\.svc(\..+)?")


def is_pod(member: Member) -> bool:
    """Whether the member has the host name that the chart would give it."""
    host = HOST.fullmatch(split_address(member.rpc_address)[0])
    return host is not None and host["node"] == member.id


def is_mounted(path: Path | None, home: Path) -> bool:
    """Whether the chart supplies `path` to the node whose folder is `home`."""
    return path is not None and (path == BACKUP_DIR or path.parent == home / LISTENERS)
