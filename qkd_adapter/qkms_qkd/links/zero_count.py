"""Link to a KME that may report zero stored keys and still deliver one. Satisfies Link.

At some KMEs `stored_key_count` is 0 until the first draw. At others it is the number of keys that either end has
drawn and not yet collected. A count of 0 is therefore worth a try, except for `TRY_S` seconds after a failed try,
or after a KME that keeps a stock has run out. A KME keeps a stock if it ever reported more than `FEW` keys. After
a count of 0, any refusal means that there is no key.

A small count is believed once the KME has kept a stock or has really run out, until it delivers more keys than it
has counted (`LinkStatus.may_have_more`).
"""

import time
from collections.abc import Callable, Sequence
from dataclasses import replace

from qkms_qkd.errors import LinkError
from qkms_qkd.link import Link, LinkStatus, QkdKey

TRY_S = 30.0
FEW = 8
_REFUSALS = frozenset({"KME_REFUSED", "KME_BAD_ANSWER", "KEY_NOT_FOUND"})


class ZeroCountLink:
    """Wraps `link`. The status says whether a count of 0 is worth a try (`LinkStatus.untried`)."""

    def __init__(self, link: Link, monotonic_s: Callable[[], float] = time.monotonic) -> None:
        self.peer_sae = link.peer_sae
        self._link = link
        self._monotonic_s = monotonic_s
        self._is_empty = self._keeps_stock = False
        self._believed_s = -TRY_S
        self._stored: int | None = None
        self._counts_stock: bool | None = None

    async def status(self) -> LinkStatus:
        """The KME's status of the link. Raises LinkError."""
        status = await self._link.status()
        stored = self._stored = status.stored_key_count
        if stored is None:
            return status
        now_s = self._monotonic_s()
        if not stored and not self._is_empty and self._counts_stock and self._keeps_stock:
            self._believed_s = now_s
        self._is_empty = not stored
        self._keeps_stock |= stored > FEW
        if self._keeps_stock and self._counts_stock is None:
            self._counts_stock = True
        untried = self._is_empty and now_s >= self._believed_s + TRY_S
        return replace(status, untried=untried, may_have_more=untried or not self._counts_stock)

    async def draw(self, number: int = 1, size_bits: int = 256) -> list[QkdKey]:
        """Draws from the wrapped link. Raises LinkError."""
        counted = self._stored
        try:
            keys = await self._link.draw(number, size_bits)
        except LinkError as error:
            if not self._is_empty:
                raise
            self._believed_s = self._monotonic_s()
            if error.code in {"STORE_EXHAUSTED", *_REFUSALS}:
                self._counts_stock = True
            if error.code in _REFUSALS:
                why = f"reports no stored keys, and {error.message}"
                raise LinkError(error.kme, "STORE_EXHAUSTED", why) from error
            raise
        if counted is not None and number > counted:
            self._counts_stock = False
        return keys

    async def collect(self, key_ids: Sequence[str], size_bits: int = 256) -> list[QkdKey]:
        """Collects from the wrapped link. Raises LinkError."""
        return await self._link.collect(key_ids, size_bits)

    async def close(self) -> None:
        """Closes the wrapped link."""
        await self._link.close()
