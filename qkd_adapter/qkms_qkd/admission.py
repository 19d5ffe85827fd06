"""Admission rules for QKD links and delivered keys. Pure.

Rules: the QBER is at most the threshold, and the key has exactly the expected length, is no older than the limit,
has a key_ID never used before, and passed no relay unless relays are allowed. A link that is down still supplies
its stock, the keys that it distilled before, under a limit of its own for their age. A value that
the KME does not report (QBER, age, relays) passes: standard ETSI GS QKD 014 carries none of them. A QBER
whose configured source fails does not pass. Callers run `admit_link` before drawing and `admit` on each key before
its first use. They keep the set of used ids themselves.
"""

import math
from collections.abc import Container
from dataclasses import dataclass

from qkms.record_limits import MAX_QBER
from qkms_qkd.errors import LinkError
from qkms_qkd.link import LinkStatus, QkdKey

MAX_AGE_S = 86_400.0
MAX_STOCK_AGE_MS = 30 * 86_400_000
"""The default of nodes and planner."""
MAX_STOCK_AGE_LIMIT_MS = 3650 * 86_400_000


@dataclass(frozen=True, slots=True)
class AdmissionRules:
    """The limits that links and keys must meet.

    Attributes:
        max_qber: It may be set lower than 11%, but never higher.
        allow_relays: Whether to admit keys that trusted relays have seen in clear.
        allow_lost_qber: Whether to admit a link whose configured source of the QBER is failing.
        max_stock_age_s: Replaces `max_age_s` while the link is down. With 0, such a link supplies nothing.
    """

    key_bits: int = 256
    max_qber: float = MAX_QBER
    max_age_s: float = MAX_AGE_S
    allow_relays: bool = False
    allow_lost_qber: bool = False
    max_stock_age_s: float = MAX_STOCK_AGE_MS / 1000

    def __post_init__(self) -> None:
        if self.key_bits < 8 or self.key_bits % 8:
            raise ValueError(f"key_bits must be a positive multiple of 8, not {self.key_bits}")
        if not 0 < self.max_qber <= MAX_QBER:
            raise ValueError(f"max_qber must be above 0 and at most {MAX_QBER}, not {self.max_qber}")
        if not (self.max_age_s > 0 and math.isfinite(self.max_age_s)):
            raise ValueError(f"max_age_s must be a positive number of seconds, not {self.max_age_s}")


def admit_link(rules: AdmissionRules, status: LinkStatus) -> None:
    """Raises LinkError QBER_TOO_HIGH, LINK_DOWN or QBER_UNKNOWN when no key should be drawn from this link now."""
    # "not <=" so that a NaN from the KME counts as too high.
    if status.measured_qber is not None and not status.measured_qber <= rules.max_qber:
        raise LinkError(
            status.source_kme,
            "QBER_TOO_HIGH",
            f"the link to {status.peer_sae} has a QBER of {status.qber:.2%}, over the limit of "
            f"{rules.max_qber:.2%}: an eavesdropper cannot be ruled out; check the fibre",
        )
    if status.up is False and not rules.max_stock_age_s:
        raise LinkError(
            status.source_kme,
            "LINK_DOWN",
            f"the link to {status.peer_sae} is down; keys resume when the KME reports it up",
        )
    if status.lacks_qber and not rules.allow_lost_qber:
        raise LinkError(
            status.source_kme,
            "QBER_UNKNOWN",
            f"the QBER of the link to {status.peer_sae} is unknown, so an eavesdropper cannot be ruled out: "
            f"{status.telemetry_error}",
        )


def admit(
    rules: AdmissionRules,
    key: QkdKey,
    *,
    seen: Container[str],
    kme: str,
    held_s: float = 0.0,
    is_down: bool = False,
) -> None:
    """Raises LinkError KEY_WRONG_LENGTH, KEY_REPLAYED, KEY_RELAYED or KEY_STALE if the key must not be used.

    Args:
        seen: The ids of the keys that were used before.
        held_s: How long the caller has held the key since its delivery.
        is_down: Whether the key's link is down, so that the age limit for stock applies.
    """
    if len(key.key) * 8 != rules.key_bits:
        raise LinkError(
            kme,
            "KEY_WRONG_LENGTH",
            f"key {key.key_id} has {len(key.key) * 8} bits where {rules.key_bits} are required",
        )
    if key.key_id in seen:
        raise LinkError(
            kme, "KEY_REPLAYED", f"key {key.key_id} was delivered before; a key is used only once, draw another"
        )
    if key.relays and not rules.allow_relays:
        raise LinkError(
            kme,
            "KEY_RELAYED",
            f"key {key.key_id} was relayed by {', '.join(key.relays)}; allow relayed keys, or use a direct link",
        )
    age_s = held_s + (key.age_s or 0.0)
    limit_s = rules.max_stock_age_s if is_down and rules.max_stock_age_s else rules.max_age_s
    if not age_s <= limit_s:
        raise LinkError(
            kme,
            "KEY_STALE",
            f"key {key.key_id} is {age_s:.0f} s old, over the limit of {limit_s:.0f} s; draw another",
        )
