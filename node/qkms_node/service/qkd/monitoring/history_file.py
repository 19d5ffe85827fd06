"""Link history that survives a restart: the file `links.history` in the node's data folder.

Holds no secret. The file is replaced as a whole, on every alarm change and otherwise every five minutes: a crash
loses recent samples, but no alarm change. If the file is unreadable, the node logs it, starts a new history and
learns the baselines again.
"""

from pathlib import Path

import msgspec
import structlog

from qkms.fs.atomic import write_durably
from qkms_node.service.qkd.monitoring.alarms import Alarm
from qkms_node.service.qkd.monitoring.baseline import Baseline
from qkms_node.service.qkd.monitoring.sample import LinkSample

log = structlog.get_logger(__name__)

FILE_NAME = "links.history"


class Suspicion(msgspec.Struct, frozen=True):
    """Keys distilled from `since_s` to `until_s` (Unix seconds; None: still ongoing) are suspect."""

    since_s: float
    until_s: float | None = None


class LinkHistory(msgspec.Struct, frozen=True):
    """History of one link."""

    baseline: Baseline
    raised: list[Alarm]
    suspicions: list[Suspicion]
    samples: list[LinkSample]


class History(msgspec.Struct, frozen=True, tag="qkms-links-1"):
    """History of all links, by peer and KME, and their alarm changes, oldest first."""

    links: dict[str, LinkHistory] = {}
    steps: list[Alarm] = []


class HistoryUnreadable(Exception):
    """The file does not hold a history in this release's format."""


def decode_history(raw: bytes) -> History:
    """Decodes the content of a history file. Raises HistoryUnreadable."""
    try:
        return msgspec.msgpack.decode(raw, type=History)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise HistoryUnreadable(f"{type(error).__name__}: {error}") from error


class HistoryFile:
    """The history file; without a folder, reads and writes nothing."""

    def __init__(self, folder: Path | None) -> None:
        self._path = folder / FILE_NAME if folder is not None else None
        self._failed = False

    def read(self) -> History:
        """Reads the history; returns an empty one if there is none or it is unreadable."""
        if self._path is None or not self._path.exists():
            return History()
        try:
            return decode_history(self._path.read_bytes())
        except (OSError, HistoryUnreadable) as error:
            log.warning("links.history_unreadable", file=str(self._path), error=str(error))
            return History()

    def write(self, history: History) -> None:
        """Replaces the stored history. Logs a failure and lets monitoring continue."""
        if self._path is None:
            return
        try:
            write_durably(self._path, msgspec.msgpack.encode(history))
            self._failed = False
        except OSError as error:
            if not self._failed:
                log.warning("links.history_not_written", file=str(self._path), error=str(error))
            self._failed = True
