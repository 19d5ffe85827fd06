"""Key production of a simulated link by closed-form rates. The caller passes the time.

Secret bits accumulate at the decoy-state rate (vacuum + weak) times the pulse rate. `take` closes a block and
returns the keys that it completes. If the QBER was over the limit or the link was cut at any time during the
block, the block is discarded. Times are seconds of one monotonic clock.
"""

import os
from dataclasses import dataclass, field, replace
from typing import ClassVar

from qkms_qkd.bb84.decoy import GYS, LinkParameters, binary_entropy, figures, intercepted_error
from qkms_qkd.kme.faults import Faults


@dataclass(frozen=True, slots=True)
class LinkQuality:
    """Measurements of the link: QBER (None while nothing arrives) and secret bits per second."""

    qber: float | None
    skr_bps: float
    secure: bool


def quality(
    length_km: float, pulse_rate_hz: float, faults: Faults, max_qber: float, parameters: LinkParameters = GYS
) -> LinkQuality:
    """The quality of the link under these faults; `secure` says whether its blocks yield keys."""
    if faults.cut:
        return LinkQuality(None, 0.0, secure=False)
    degraded = replace(parameters, misalignment=parameters.misalignment + faults.extra_misalignment)
    found = figures(length_km, degraded, faults.intercept_resend)
    secure = found.qber <= max_qber
    return LinkQuality(found.qber, found.rate_vacuum_weak * pulse_rate_hz if secure else 0.0, secure)


def given_quality(secret_bps: float, qber: float, faults: Faults, max_qber: float) -> LinkQuality:
    """As `quality`, for a link of any kind whose undisturbed figures are known."""
    if faults.cut:
        return LinkQuality(None, 0.0, secure=False)
    error = intercepted_error(qber + faults.extra_misalignment, faults.intercept_resend)
    left = max(0.0, 1 - 2 * binary_entropy(min(0.5, error))) / (1 - 2 * binary_entropy(qber))
    secure = error <= max_qber
    return LinkQuality(error, secret_bps * min(1.0, left) if secure else 0.0, secure)


@dataclass(slots=True)
class Production:
    """The state of one link's distillation."""

    length_km: float
    pulse_rate_hz: float
    max_qber: float
    since_s: float
    faults: Faults = field(default_factory=Faults)
    discarded_blocks: int = 0
    discard_reason: ClassVar[str] = "the QBER was over the limit, or the link was cut, during the block"
    _bits: float = 0.0
    _secure: bool = True

    @property
    def quality(self) -> LinkQuality:
        """The quality of the link under the current faults."""
        return quality(self.length_km, self.pulse_rate_hz, self.faults, self.max_qber)

    def set_faults(self, faults: Faults, now_s: float) -> None:
        """Changes the faults in the middle of a block."""
        self._advance(now_s)
        self.faults = faults

    def restart(self, now_s: float) -> None:
        """Discards the unfinished block: the time until now yields no bits."""
        self._bits = 0.0
        self._secure = True
        self.since_s = now_s

    def take(self, key_bits: int, room: int, now_s: float) -> int:
        """Closes the block and returns how many keys of `key_bits` it yields, at most `room`. Further keys are
        lost, as on a real device with a full store."""
        self._advance(now_s)
        if not self._secure:
            self._bits = 0.0
            self.discarded_blocks += 1
        self._secure = True
        whole = int(self._bits // key_bits)
        self._bits = 0.0 if whole > room else self._bits - whole * key_bits
        return min(whole, room)

    async def distil(self, key_bits: int, room: int, now_s: float) -> list[bytes]:
        """As `take`, but returns the keys themselves: random bytes from the operating system."""
        return [os.urandom(key_bits // 8) for _ in range(self.take(key_bits, room, now_s))]

    def _advance(self, now_s: float) -> None:
        now = self.quality
        self._bits += now.skr_bps * max(0.0, now_s - self.since_s)
        self._secure = self._secure and now.secure
        self.since_s = max(self.since_s, now_s)


@dataclass(slots=True)
class GivenProduction(Production):
    """The production of a link whose undisturbed key rate and QBER are given, and not derived from a model."""

    secret_bps: float = 0.0
    qber: float = 0.0

    @property
    def quality(self) -> LinkQuality:
        """The quality of the link under the current faults."""
        return given_quality(self.secret_bps, self.qber, self.faults, self.max_qber)
