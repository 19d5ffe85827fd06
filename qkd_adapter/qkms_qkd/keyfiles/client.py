"""Link that reads its keys from files. Satisfies Link.

The keys shared with peer P are in `<folder>/<P>`, with P percent-encoded except for letters, digits and _.-~. Both
ends identify a key by its key_ID. See `reading` for the file format and `folder` for how files are consumed. Disk
access runs in a thread. Not covered: bringing the files there, and QBER and age, which files do not carry.
"""

import asyncio
from collections.abc import Sequence
from pathlib import Path
from urllib.parse import quote

from qkms_qkd.errors import LinkError
from qkms_qkd.keyfiles.folder import KeyFolder
from qkms_qkd.keyfiles.reading import is_drawn_by
from qkms_qkd.link import LinkStatus, QkdKey

_KEY_BITS = 256


class KeyFileLink:
    """The link from `local_sae` to `peer_sae` through the files under `folder`; `source` names them in errors."""

    def __init__(self, *, source: str, folder: Path, local_sae: str, peer_sae: str) -> None:
        self.source = source
        self.local_sae = local_sae
        self.peer_sae = peer_sae
        # "." and ".." cannot name a folder of their own.
        subfolder = (
            quote(peer_sae, safe="").replace(".", "%2E") if not peer_sae.strip(".") else quote(peer_sae, safe="")
        )
        self._folder = KeyFolder(source, folder / subfolder)

    async def status(self) -> LinkStatus:
        """Reports how many keys wait to be drawn here. Raises LinkError."""
        stored = await asyncio.to_thread(self._folder.count, self._is_ours)
        return LinkStatus(
            peer_sae=self.peer_sae,
            source_kme=self.source,
            target_kme="",
            key_size=_KEY_BITS,
            stored_key_count=stored,
            max_key_count=None,
            max_key_per_request=max(1, stored),
        )

    async def draw(self, number: int = 1, size_bits: int = _KEY_BITS) -> list[QkdKey]:
        """Consumes exactly `number` keys that this end may draw. Raises LinkError."""
        taken = await asyncio.to_thread(self._folder.take_any, number, size_bits, self._is_ours)
        return [QkdKey(key_id, key) for key_id, key in taken]

    async def collect(self, key_ids: Sequence[str], size_bits: int = _KEY_BITS) -> list[QkdKey]:
        """Consumes the keys of these ids, which the peer drew. Raises LinkError."""
        for key_id in key_ids:
            if self._is_ours(key_id):
                raise LinkError(
                    self.source, "KME_REFUSED", f"key {key_id} is for {self.local_sae} to draw, not to collect"
                )
        taken = await asyncio.to_thread(self._folder.take, key_ids, size_bits)
        return [QkdKey(asked, key) for asked, (_, key) in zip(key_ids, taken, strict=True)]

    async def close(self) -> None:
        """Does nothing: no file stays open."""

    def _is_ours(self, key_id: str) -> bool:
        return is_drawn_by(self.local_sae, self.peer_sae, key_id)
