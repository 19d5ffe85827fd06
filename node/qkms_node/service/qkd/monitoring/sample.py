"""One sample of a link: its status as the KME reported it at one time. Pure."""

import msgspec

from qkms_qkd.link import LinkStatus


class LinkSample(msgspec.Struct, frozen=True, gc=False):
    """The status of a link at one time, or the error that the KME returned instead.

    The history stores neither `detail` nor `draw_error`.

    Attributes:
        time_s: The time in Unix seconds.
        problem: The error code if the KME returned no status. All measurements but `prefetched` are then None.
        qber: The QBER, as a fraction.
        stored: The number of keys in the KME's store, each of `key_bits` bits.
        capacity: The number of such keys that the store can hold.
        prefetched: The number of keys that this node has prefetched.
        untried: Whether keys may be available although `stored` is 0.
        telemetry_lost: Whether the configured source of any figure fails.
        qber_lost: Whether the configured source of the QBER fails.
        detail: The message of the failure, whether of the KME or of a source.
        draw_error: Why draws fail despite this status.
    """

    time_s: float
    problem: str = ""
    up: bool | None = None
    qber: float | None = None
    skr_bps: float | None = None
    stored: int | None = None
    capacity: int | None = None
    key_bits: int = 0
    prefetched: int = 0
    untried: bool = False
    telemetry_lost: bool = False
    qber_lost: bool = False
    detail: str = ""
    draw_error: str = ""

    @property
    def fill(self) -> float | None:
        """Fill level of the store, 0 to 1."""
        if self.stored is None or not self.capacity:
            return None
        return self.stored / self.capacity


def make_sample(status: LinkStatus, time_s: float) -> LinkSample:
    """Converts a link status to a sample."""
    if status.failure is not None:
        return LinkSample(
            time_s, problem=status.failure.code, detail=status.failure.message, prefetched=status.prefetched
        )
    failed = status.draw_failure
    return LinkSample(
        time_s=time_s,
        up=status.up,
        qber=status.measured_qber,
        skr_bps=status.skr_bps,
        stored=status.stored_key_count,
        capacity=status.max_key_count,
        key_bits=status.key_size,
        prefetched=status.prefetched,
        untried=status.untried,
        telemetry_lost=bool(status.telemetry_error),
        qber_lost=status.lacks_qber,
        detail=status.telemetry_error,
        draw_error=f"{failed.message} [{failed.code}]" if failed else "",
    )
