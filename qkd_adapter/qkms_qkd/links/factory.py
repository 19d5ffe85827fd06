"""Opens links as the operator configured them, so that their users need not know the protocols."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal, NoReturn

from qkms_qkd.errors import LinkError
from qkms_qkd.etsi014.client import Etsi014Link
from qkms_qkd.http.tls import TlsFiles, TlsFilesError
from qkms_qkd.keyfiles.client import KeyFileLink
from qkms_qkd.link import Link, LinkStatus, QkdKey
from qkms_qkd.links.draw_policy import DrawPolicy
from qkms_qkd.links.draw_watch import DrawWatchLink
from qkms_qkd.links.failover import FailoverLink, KmeLink
from qkms_qkd.links.turn_taking import TurnTakingLink
from qkms_qkd.links.zero_count import ZeroCountLink
from qkms_qkd.prefetch.link import PrefetchLink, Watermarks
from qkms_qkd.prefetch.rows import LinkId
from qkms_qkd.prefetch.store import PrefetchStore
from qkms_qkd.skip.client import SkipLink
from qkms_qkd.telemetry.link import TelemetryLink, TelemetrySource

LinkProtocol = Literal["etsi014", "skip", "files"]


@dataclass(frozen=True, slots=True)
class LinkSource:
    """One KME, or one folder of key files, from which links get their keys.

    For `kme_identity`, `old_ciphers` and `require_hybrid`, see `http.client.KmeHttpClient`.

    Attributes:
        location: The KME's URL (etsi014, skip), or the folder of key files (files).
        priority: The source with the lowest number is preferred.
        take_turns: Whether the two ends take turns (see `turn_taking`). With None, they begin to after a request
            that got no response.
        peer_ids: For each peer that has another SAE id at this KME, that id.
        telemetry: Further sources of the figures of its links.
    """

    protocol: LinkProtocol
    kme_id: str
    location: str
    tls: TlsFiles
    timeout_s: float
    kme_identity: str | None
    priority: int = 0
    old_ciphers: bool = False
    take_turns: bool | None = None
    peer_ids: Mapping[str, str] = field(default_factory=dict)
    require_hybrid: bool = False
    telemetry: tuple[TelemetrySource, ...] = ()


@dataclass(frozen=True, slots=True)
class Prefetching:
    """Settings for prefetching: where the keys are stored, and how many."""

    store: PrefetchStore
    marks: Watermarks


@dataclass(frozen=True, slots=True)
class LinkOpener:
    """Opens the links of a node, each through all `sources` (at least one). `retry_s`: see `failover`."""

    sources: Sequence[LinkSource]
    retry_s: float
    prefetching: Prefetching | None = None

    def open(self, local_sae: str, peer_sae: str, policy: DrawPolicy) -> Link:
        """Opens the link from `local_sae` to `peer_sae`. Raises TlsFilesError if no KME has usable TLS files."""
        parts: list[KmeLink] = []
        problems: list[TlsFilesError] = []
        for source in self.sources:
            link: Link
            try:
                link = self._open_source(source, local_sae, peer_sae, policy)
            except TlsFilesError as error:
                problems.append(error)
                link = UnopenedLink(source.kme_id, peer_sae, str(error))
            parts.append(KmeLink(source.kme_id, source.priority, link))
        if len(problems) == len(parts):
            raise problems[0]
        return parts[0].link if len(parts) == 1 else FailoverLink(parts, policy, self.retry_s)

    def _open_source(self, source: LinkSource, local_sae: str, peer_sae: str, policy: DrawPolicy) -> Link:
        link = DrawWatchLink(open_link(source, local_sae, peer_sae), source.kme_id, policy)
        # Key files are local already.
        if self.prefetching is None or source.protocol == "files":
            return link
        link_id = LinkId(source.kme_id, local_sae, peer_sae)
        return PrefetchLink(link, link_id, self.prefetching.store, self.prefetching.marks, policy)


class UnopenedLink:
    """Replaces a link that could not be opened; every request raises the reason. Satisfies Link."""

    def __init__(self, kme_id: str, peer_sae: str, reason: str) -> None:
        self.peer_sae = peer_sae
        self._error = kme_id, reason

    async def status(self) -> LinkStatus:
        """Raises LinkError."""
        self._fail()

    async def draw(self, number: int = 1, size_bits: int = 256) -> list[QkdKey]:
        """Raises LinkError."""
        self._fail()

    async def collect(self, key_ids: Sequence[str], size_bits: int = 256) -> list[QkdKey]:
        """Raises LinkError."""
        self._fail()

    async def close(self) -> None:
        """Does nothing."""

    def _fail(self) -> NoReturn:
        kme_id, reason = self._error
        raise LinkError(kme_id, "KME_UNAUTHORIZED", reason)


def open_link(source: LinkSource, local_sae: str, peer_sae: str) -> Link:
    """Opens the link from `local_sae` to `peer_sae` through one KME. Raises TlsFilesError."""
    link = _open_protocol(source, local_sae, peer_sae)
    return TelemetryLink(link, source.telemetry, source.timeout_s) if source.telemetry else link


def _open_protocol(source: LinkSource, local_sae: str, peer_sae: str) -> Link:
    if source.protocol == "files":
        return KeyFileLink(
            source=source.kme_id, folder=Path(source.location), local_sae=local_sae, peer_sae=peer_sae
        )
    link_class = SkipLink if source.protocol == "skip" else Etsi014Link
    link = link_class(
        kme_id=source.kme_id,
        url=source.location,
        local_sae=local_sae,
        peer_sae=peer_sae,
        ca=source.tls.ca,
        certificate=source.tls.certificate,
        private_key=source.tls.private_key,
        timeout_s=source.timeout_s,
        kme_identity=source.kme_identity,
        old_ciphers=source.old_ciphers,
        require_hybrid=source.require_hybrid,
        peer_name=source.peer_ids.get(peer_sae),
    )
    if source.take_turns is False:
        return ZeroCountLink(link)
    return TurnTakingLink(ZeroCountLink(link), local_sae, bool(source.take_turns))
