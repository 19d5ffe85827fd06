"""Messages between the two KMEs of a link, as JSON over mutual TLS; keys as base64.

The channel stands for both the fibre and the authenticated classical channel. The KME with the smaller id runs the
link and sends hello and offer; assign, discard and faults go either way.
"""

import msgspec

from qkms_qkd.kme.faults import Faults


class OfferedKey(msgspec.Struct, frozen=True):
    """A distilled key. `seq` counts up per link and store; `age_s` is in seconds."""

    key_id: str
    seq: int
    key: bytes
    age_s: float

    def __repr__(self) -> str:
        return f"OfferedKey(key_id={self.key_id!r}, seq={self.seq}, key=<redacted>)"


class LinkReport(msgspec.Struct, frozen=True, kw_only=True):
    """Measurements of the running end: QBER (a fraction, None when nothing arrives), secret bits per second."""

    qber: float | None
    skr_bps: float
    discarded_blocks: int
    faults: Faults


class Hello(msgspec.Struct, frozen=True):
    """Opens the conversation after either end starts: ids of unassigned keys held here, key size in bits."""

    incarnation: str
    store_id: str
    key_bits: int
    known: list[str]


class HelloResponse(msgspec.Struct, frozen=True):
    """The ids of unassigned keys that the responding end holds."""

    known: list[str]


class Offer(msgspec.Struct, frozen=True):
    """Finished keys and the current report; an empty offer is a heartbeat."""

    incarnation: str
    report: LinkReport
    keys: list[OfferedKey]


class Parts(msgspec.Struct, frozen=True):
    """A delivery and the stored keys that make it up, in order."""

    delivery_id: str
    key_ids: list[str]


class Assign(msgspec.Struct, frozen=True):
    """Asks the peer to hold these deliveries of `size_bits` for `slave`, drawn by `master`. All or none."""

    master: str
    slave: str
    size_bits: int
    deliveries: list[Parts]


class AssignResponse(msgspec.Struct, frozen=True):
    """The response to Assign or Claim. If both lists are empty, the request succeeded; otherwise nothing changed.

    Attributes:
        unknown: The ids of the keys that the peer does not hold.
        busy: The ids of the keys that are in use there.
    """

    unknown: list[str] = []
    busy: list[str] = []


class Discard(msgspec.Struct, frozen=True):
    """Key ids that the peer must forget."""

    key_ids: list[str]
