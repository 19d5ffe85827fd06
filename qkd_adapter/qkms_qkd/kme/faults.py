"""Faults that an operator can inject into a simulated link, and into a KME as a whole. Pure.

A new fault is a new field here that defaults to off. The admin API, the store and (for links) the channel between
KMEs carry all fields of these records.
"""

import msgspec

MAX_EXTRA_MISALIGNMENT = 0.467
"""With the 3.3% of the default link every second bit is wrong: it cannot get worse."""
MAX_SLOW_S = 60.0
MAX_CLOCK_S = 10 * 365 * 86_400.0


class Faults(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """`cut` breaks the quantum channel; `intercept_resend` is the fraction of pulses (0 to 1) that an eavesdropper
    measures and resends; `extra_misalignment` (0 to 0.467) degrades the optics."""

    cut: bool = False
    intercept_resend: float = 0.0
    extra_misalignment: float = 0.0

    def __post_init__(self) -> None:
        if not 0 <= self.intercept_resend <= 1:
            raise ValueError("intercept_resend must be a fraction from 0 to 1")
        if not 0 <= self.extra_misalignment <= MAX_EXTRA_MISALIGNMENT:
            raise ValueError(f"extra_misalignment must be from 0 to {MAX_EXTRA_MISALIGNMENT}")


class KmeFaults(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The faults of a KME as a whole.

    Attributes:
        slow_s: The delay of every response to SAEs, from 0 to 60 seconds.
        wrong_key: Slaves collect altered keys of the right length.
        redeliver: A repeated draw returns the keys of the first such draw since the fault began, and a collected
            key can be collected again.
        exhausted: Status requests and draws see an empty store. Keys that were drawn can still be collected.
        clock_s: The error of the KME's clock in seconds. It may be negative, and is at most ten years.
    """

    slow_s: float = 0.0
    wrong_key: bool = False
    redeliver: bool = False
    exhausted: bool = False
    clock_s: float = 0.0

    def __post_init__(self) -> None:
        # NaN fails both comparisons.
        if not 0 <= self.slow_s <= MAX_SLOW_S:
            raise ValueError(f"slow_s must be from 0 to {MAX_SLOW_S:g} seconds")
        if not -MAX_CLOCK_S <= self.clock_s <= MAX_CLOCK_S:
            raise ValueError(f"clock_s must be from {-MAX_CLOCK_S:.0f} to {MAX_CLOCK_S:.0f} seconds")
