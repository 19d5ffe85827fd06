"""Creates the writers of a node's two audit chains from its configuration."""

import asyncio
import shutil
from collections.abc import Callable

from qkms.audit import Head, calls_genesis
from qkms.fs import lookup
from qkms_node.audit.archive import chain_start
from qkms_node.audit.budget import limit_file_size
from qkms_node.audit.call_log import CallLog
from qkms_node.audit.chain_files import ChainFiles
from qkms_node.audit.spool import Spool
from qkms_node.config.node import Config
from qkms_node.service.audit.anchoring import FOLDER
from qkms_node.service.audit.reader import CALLS


def build_logs(
    config: Config, now_ms: Callable[[], int], loop: asyncio.AbstractEventLoop
) -> tuple[Spool, CallLog]:
    """Returns the writers of mutations and of calls, which are not started yet."""
    section = config.audit
    folder = config.node.data_dir / FOLDER
    size = section.rotate_bytes
    if section.max_bytes:
        disk = shutil.disk_usage(next(filter(lookup.is_visible, (folder, *folder.absolute().parents))))
        size = limit_file_size(size, section.max_bytes, disk.total)
    start = chain_start(folder, Head(0, calls_genesis(config.cluster.id, config.node.id)))
    files = ChainFiles(folder, CALLS, start, size)
    return Spool(folder, size), CallLog(files, config.node.id, section.on_failure == "refuse", now_ms, loop)
