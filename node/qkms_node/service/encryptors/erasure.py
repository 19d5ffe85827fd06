"""Tests whether this node's KMEs erase a key once they have delivered it.

A fresh key survives the theft of a node's folder only if its QKD key is gone from the KME, because the folder has
the certificate to ask for it. So the node asks as that thief would: once more, for a key that it has collected.
Some devices raise an alarm at such a request, so each KME is asked only once a day.
"""

import asyncio
import time
from collections.abc import Collection, Iterator
from pathlib import Path

import structlog

from qkms.findings import Report
from qkms.fs import lookup
from qkms.fs.atomic import remove_durably, replace_durably
from qkms.sentences import add_cause
from qkms_node.service.qkd.links import Links
from qkms_qkd.errors import LinkError

log = structlog.get_logger(__name__)

FILE_NAME = "kme-keeps-keys"
"""The file in the data folder that lists the KMEs that failed their last test, one on each line."""
DELAY_S = 10.0
"""A KME may keep a key for a moment, in case its response was lost."""
INTERVAL_S = 24 * 3600.0
RETRY_S = 300.0
"""The interval after any result but a refusal, so that a finding ends soon after the repair."""


class ErasureCheck:
    """Keeps the result of the last test of each KME.

    A failed test is also stored on disk, because a restarted node cannot test again before its next fresh key.

    Args:
        kmes: The ids of the KMEs to test; none if the test is turned off.
    """

    def __init__(self, links: Links, data_dir: Path, kmes: Collection[str]) -> None:
        self._links = links
        self._path = data_dir / FILE_NAME
        self.is_enabled = bool(kmes)
        self._due_s: dict[str, float] = {}
        self._keeping: set[str] = set()
        self._untested: dict[str, str] = {}
        self._saving = asyncio.Lock()
        try:
            stored = lookup.read_optional(self._path) or b""
        except OSError as error:
            self._untested = dict.fromkeys(
                kmes, f"its last result in {self._path} is unreadable: {error.strerror}"
            )
        else:
            self._keeping = set(stored.decode(errors="replace").splitlines()).intersection(kmes)

    async def check_if_due(self, peer: str, kme: str, qkd_key_id: str) -> None:
        """Call it with every key that `kme` has just delivered from `peer`."""
        now_s = time.monotonic()
        if not self.is_enabled or now_s < self._due_s.get(kme, now_s):
            return
        self._due_s[kme] = now_s + RETRY_S
        await asyncio.sleep(DELAY_S)
        try:
            is_kept = await self._links.delivers_again(peer, kme, qkd_key_id)
        except LinkError as error:
            self._untested[kme] = error.message
            return
        self._untested.pop(kme, None)
        log.info("northbound.erasure_checked", kme=kme, qkd_key_id=qkd_key_id, erased=not is_kept)
        if is_kept:
            self._keeping.add(kme)
        else:
            self._keeping.discard(kme)
            self._due_s[kme] = now_s + INTERVAL_S
        async with self._saving:
            await asyncio.to_thread(self._save, sorted(self._keeping))

    def _save(self, keeping: list[str]) -> None:
        try:
            if keeping:
                replace_durably(self._path, "".join(f"{kme}\n" for kme in keeping).encode())
            elif lookup.exists(self._path, follow_symlinks=False):
                remove_durably(self._path)
        except OSError as error:
            log.warning("northbound.erasure_not_saved", file=str(self._path), reason=error.strerror)

    def list_findings(self) -> Iterator[Report]:
        """Reports the KMEs that failed the test, and those that gave it no answer."""
        for kme in sorted(self._keeping):
            effect = "so a thief with a node's folder and access to that KME could recover past fresh keys"
            yield Report("kme-keeps-keys", f"KME {kme} delivers a collected key again, {effect}")
        for kme in sorted(self._untested.keys() - self._keeping):
            text = add_cause(
                f"this node could not test whether KME {kme} erases delivered keys", self._untested[kme]
            )
            yield Report("kme-erasure-unknown", text)
