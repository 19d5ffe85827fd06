"""Handles SIGHUP.

Listeners, links and the CA load a changed certificate or credentials file at its next use, and keep the previous
one if it is unusable. SIGHUP reads them all now and logs the result, and which changed settings need a restart.
"""

from collections.abc import Iterator
from pathlib import Path

import msgspec
import structlog

from qkms_node.cli import check
from qkms_node.config.fields import ConfigError
from qkms_node.config.node import Config, load

log = structlog.get_logger(__name__)


def reload(running: Config, path: Path) -> None:
    """Checks the files that `running` names, and compares it with the configuration at `path`. Blocks."""
    problems = list(check.errors(running))
    try:
        if changed := list(_find_changes(running, load(path))):
            log.warning("node.restart_needed", fields=changed)
    except ConfigError as error:
        problems.append(str(error))
    for problem in problems:
        log.error("node.reload_failed", problem=problem)
    if not problems:
        log.info("node.reloaded", node=running.node.id)


def _find_changes(old: object, new: object, path: tuple[str, ...] = ()) -> Iterator[str]:
    if isinstance(old, msgspec.Struct) and isinstance(new, msgspec.Struct):
        for name in old.__struct_fields__:
            yield from _find_changes(getattr(old, name), getattr(new, name), (*path, name))
    elif old != new:
        yield ".".join(path)
