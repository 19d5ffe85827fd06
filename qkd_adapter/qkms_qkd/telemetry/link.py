"""Link whose status takes figures from telemetry sources, whatever its protocol. Satisfies Link.

Every status reads every source again. A configured figure replaces the KME's own. If its source fails or is stale,
the figure is unknown, and the status says why; the caller decides what that means for the keys.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from qkms_qkd.errors import LinkError
from qkms_qkd.link import Link, LinkStatus, QkdKey
from qkms_qkd.telemetry.documents import TelemetryError
from qkms_qkd.telemetry.endpoint import Endpoint, EndpointClient
from qkms_qkd.telemetry.figures import Figure, Layout, explain_doubt, read_figure

_MAX_REASON = 300


@dataclass(frozen=True, slots=True)
class TelemetrySource:
    """One document with figures of links.

    Attributes:
        endpoint: Where to fetch the document. With None, it is the KME's own status response.
        peers: The SAE ids of the peers that it applies to. If empty, it applies to those that no other source
            names.
    """

    layout: Layout
    endpoint: Endpoint | None = None
    peers: tuple[str, ...] = ()

    @property
    def name(self) -> str:
        """Names the source in messages; without the query, which may hold a secret."""
        return "the KME's status" if self.endpoint is None else self.endpoint.url.partition("?")[0]


class TelemetryLink:
    """Wraps `link`, and reads those of the KME's `sources` that apply to its peer."""

    def __init__(
        self,
        link: Link,
        sources: Sequence[TelemetrySource],
        timeout_s: float,
        clock_s: Callable[[], float] = time.time,
    ) -> None:
        self.peer_sae = link.peer_sae
        self._link = link
        self._clock_s = clock_s
        self._sources = [s for s in sources if link.peer_sae in s.peers] or [s for s in sources if not s.peers]
        self._clients = [
            EndpointClient(s.endpoint, s.layout.format, timeout_s) if s.endpoint else None for s in self._sources
        ]

    async def status(self) -> LinkStatus:
        """The KME's status with the figures of the sources. Raises LinkError if the KME gives none."""
        fetching = asyncio.gather(*map(_fetch, self._clients))
        try:
            status = await self._link.status()
        except LinkError, asyncio.CancelledError:
            fetching.cancel()
            await asyncio.gather(fetching, return_exceptions=True)
            raise
        documents = [status.document if fetched is None else fetched for fetched in await fetching]
        if not self._sources:
            # A mistyped or forgotten peer must not leave a link unobserved.
            why = f"no telemetry section applies to {self.peer_sae}; add it to the peers of one"
            return replace(status, qber=None, qber_lost=True, telemetry_error=why)
        # A large document takes longer to search than Raft's heartbeats may wait.
        return await asyncio.to_thread(self._add_figures, status, documents)

    async def draw(self, number: int = 1, size_bits: int = 256) -> list[QkdKey]:
        """Draws from the wrapped link. Raises LinkError."""
        return await self._link.draw(number, size_bits)

    async def collect(self, key_ids: Sequence[str], size_bits: int = 256) -> list[QkdKey]:
        """Collects from the wrapped link. Raises LinkError."""
        return await self._link.collect(key_ids, size_bits)

    async def close(self) -> None:
        """Closes the wrapped link and the connections to the sources."""
        await asyncio.gather(self._link.close(), *(client.close() for client in self._clients if client))

    def _add_figures(self, status: LinkStatus, documents: Sequence[bytes | TelemetryError]) -> LinkStatus:
        found: dict[Figure, float | None] = {}
        reasons: list[str] = []
        doubt = ""
        for source, document in zip(self._sources, documents, strict=True):
            for figure in source.layout.selectors:
                try:
                    if isinstance(document, TelemetryError):
                        raise document
                    found[figure] = value = read_figure(source.layout, figure, document, self._clock_s())
                    doubt = explain_doubt(source.layout, value) if figure == "qber" else doubt
                except TelemetryError as error:
                    found[figure] = None
                    reasons.append(f"{source.name}: {str(error)[:_MAX_REASON]}")
        up = found.get("state", status.up)
        return replace(
            status,
            qber=found.get("qber", status.qber),
            skr_bps=found.get("key_rate", status.skr_bps),
            up=None if up is None else bool(up),
            qber_lost="qber" in found and found["qber"] is None,
            telemetry_error="; ".join(dict.fromkeys(reasons)),
            qber_doubt=doubt,
        )


async def _fetch(client: EndpointClient | None) -> bytes | TelemetryError | None:
    try:
        return None if client is None else await client.fetch()
    except TelemetryError as error:
        return error
