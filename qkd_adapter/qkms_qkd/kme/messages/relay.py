"""Messages with which sites relay keys, over the channel of each link (`messages.link`).

A site forwards a message to the next site of the route and responds once that site has responded.
"""

from typing import Literal

import msgspec

FailureCode = Literal["LINK_DOWN", "STORE_EXHAUSTED"]


class Claim(msgspec.Struct, frozen=True):
    """Asks the peer for the sole right to encrypt with these stored keys. All or none; see `AssignResponse`."""

    key_ids: list[str]


class EncryptedShare(msgspec.Struct, frozen=True):
    """One key, or a share of one, on its way over one link: XORed with the stored keys `pads`, in order."""

    delivery_id: str
    pads: list[str]
    sealed: bytes
    """The ciphertext."""


class Transfer(msgspec.Struct, frozen=True, kw_only=True):
    """Shares of keys that `master` drew for `slave`, sent along `route`, which includes the KMEs of both ends.

    `share` is one of `shares` (from 0); the XOR of all of them is the key. `age_s` is the age of the oldest pad so
    far. `within_s` is how long the sender waits for the response.
    """

    route: list[str]
    master: str
    slave: str
    size_bits: int
    share: int
    shares: int
    age_s: float
    within_s: float
    parts: list[EncryptedShare]


class Failure(msgspec.Struct, frozen=True):
    """Why a site could not forward: over which link, and whether the slave's KME certainly holds nothing."""

    code: FailureCode
    link: tuple[str, str]
    reason: str
    certain: bool = True


class TransferResponse(msgspec.Struct, frozen=True):
    """The response to a Transfer. The slave's KME holds the keys, unless `pads_refused` or `failure` is set.

    `pads_refused` means that the pads are already in use at the receiver.
    """

    age_s: float = 0.0
    pads_refused: bool = False
    failure: Failure | None = None


class Probe(msgspec.Struct, frozen=True):
    """Asks for the state of a route's links, starting at the receiver."""

    route: list[str]
    within_s: float


class RouteState(msgspec.Struct, frozen=True):
    """The state of a route, which is that of its worst links.

    Attributes:
        stored: The smallest number of keys that a link has.
        up: Whether all links are up.
        qber: The highest QBER, or None if one link measures none.
        skr_bps: The lowest key rate.
        weakest: The link with the fewest keys.
    """

    stored: int
    up: bool
    qber: float | None
    skr_bps: float
    weakest: tuple[str, str]

    def combine(self, onward: RouteState) -> RouteState:
        """Combines this section of the route with the one after it."""
        weaker = min(self, onward, key=lambda route_state: route_state.stored)
        known = self.qber is not None and onward.qber is not None
        return RouteState(
            weaker.stored,
            self.up and onward.up,
            max(self.qber or 0.0, onward.qber or 0.0) if known else None,
            min(self.skr_bps, onward.skr_bps),
            weaker.weakest,
        )
