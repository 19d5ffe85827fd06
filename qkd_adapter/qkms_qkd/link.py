"""Interface of a link to a QKD device, whatever protocol it speaks.

A link connects this node's SAE to one peer SAE. As master it draws keys that its KME then also holds for the peer;
as slave it collects keys that the peer drew, by key_ID. The protocols are in `etsi014`, `skip` and `keyfiles`, the
admission rules in `admission`. `failover` makes one link of several KMEs, and `prefetch` prefetches keys; both
are links as well.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, NoReturn, Protocol

from qkms_qkd.errors import LinkError

_NOISE_QBER = 0.35
"""Between the 25% that an eavesdropper on every pulse adds, and the 50% of dark counts alone."""


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class QkdKey:
    """One key as a KME delivered it. `age_s`: seconds since it was distilled, if the KME reports them.

    `relays`: the nodes between the two ends that have seen the key in clear, as far as the KME reports them.
    `kme`: the KME that delivered it, if a link has several. `prefetched`: the key was prefetched and may be
    `age_slack_s` older than `age_s`, the time its KME took to respond. `grade`: see `grades`; empty if none is
    reported.
    """

    key_id: str
    key: bytes
    age_s: float | None = None
    relays: tuple[str, ...] = ()
    kme: str = ""
    prefetched: bool = False
    age_slack_s: float = 0.0
    grade: str = ""

    def __repr__(self) -> str:
        return f"QkdKey(key_id={self.key_id!r}, key=<{len(self.key) * 8} bits redacted>)"

    def __eq__(self, other: object) -> bool:
        # == on bytes stops at the first difference, so its timing reveals where that is.
        raise TypeError("QkdKey has no ==; compare the key bytes with hmac.compare_digest")

    __hash__ = None  # type: ignore[assignment]

    def __reduce_ex__(self, protocol: Any) -> NoReturn:
        raise TypeError("QkdKey is never pickled")


@dataclass(frozen=True, slots=True)
class KmeCondition:
    """State of one KME of a link. `status`: its last status. `problem`: why no key is drawn from it now, empty if
    there is no reason. `serves`: keys are drawn from this KME. `error_code`: that of `problem`."""

    kme_id: str
    priority: int
    status: "LinkStatus | None"
    problem: str
    serves: bool
    error_code: str = ""


@dataclass(frozen=True, slots=True)
class LinkStatus:
    """A link as the KME describes it (ETSI GS QKD 014 clause 6.1); sizes in bits, QBER as a fraction.

    None means that the KME does not report the value. `skr_bps` is in secret bits per second. `untried`: the store
    is reported as empty but may still deliver a key (see `zero_count`). `prefetched`: the number of keys that were
    prefetched and wait here. `failure`: why the KME gave no status, if such keys exist. `kmes`: the state of each
    KME, if a link has several; `kme` is then the configured name of the KME that the other fields describe.
    `certificate`: SHA-256 of the certificate that the KME presented, in hexadecimal; empty if unknown.
    `grade`: that of a key drawn now, as in QkdKey. `document`: the KME's response. `telemetry_error`: why
    figures with a configured source are unknown (see `telemetry`); `qber_lost`: the QBER is one of them.
    """

    peer_sae: str
    source_kme: str
    target_kme: str
    key_size: int
    stored_key_count: int | None
    max_key_count: int | None
    max_key_per_request: int
    qber: float | None = None
    skr_bps: float | None = None
    up: bool | None = None
    prefetched: int = 0
    failure: LinkError | None = None
    kme: str = ""
    kmes: tuple[KmeCondition, ...] = ()
    untried: bool = False
    certificate: str = ""
    system_id: str = ""
    """The name that a SKIP key provider gives itself; it reports no `source_kme` and `target_kme`."""
    grade: str = ""
    document: bytes = field(default=b"", repr=False, compare=False)
    telemetry_error: str = ""
    qber_lost: bool = False
    validity: tuple[int, int] | None = field(default=None, compare=False)
    """The beginning and end of `certificate`, as Unix times."""
    draw_failure: LinkError | None = None
    """Why the KME delivers no key although it gives a status (see `draw_watch`)."""
    qber_doubt: str = ""
    """Why the QBER is probably read in the wrong unit."""
    may_have_more: bool = field(default=False, compare=False)
    """The KME may deliver more keys than it counts (see `zero_count`)."""

    @property
    def measured_qber(self) -> float | None:
        """The QBER, unless it is no measurement.

        Gauges show 0 until the first block. Behind a cut fibre they show the detectors' noise. A lower value
        counts even while the link is down: the device may have stopped because of an eavesdropper.
        """
        is_noise = self.up is False and self.qber is not None and not self.qber <= _NOISE_QBER
        return None if is_noise or self.qber == 0 else self.qber

    @property
    def lacks_qber(self) -> bool:
        """Whether the source of the QBER fails although there is something to measure."""
        return self.qber_lost and self.up is not False


class Link(Protocol):
    """A source of keys shared with one peer. Every method raises LinkError and nothing else."""

    @property
    def peer_sae(self) -> str:
        """SAE id of the other end."""
        ...

    async def status(self) -> LinkStatus:
        """The KME's current status of the link."""
        ...

    async def draw(self, number: int = 1, size_bits: int = 256) -> list[QkdKey]:
        """Exactly `number` fresh keys of exactly `size_bits`, as master."""
        ...

    async def collect(self, key_ids: Sequence[str], size_bits: int = 256) -> list[QkdKey]:
        """The keys of these ids, in this order, each of exactly `size_bits`, as slave."""
        ...

    async def close(self) -> None:
        """Closes the connections."""
        ...
