"""What nodes send each other outside the ledger: reports, and root envelopes within a site.

Notes may be lost, and are sent again. Unknown fields and kinds are ignored, so that later releases can add some.
"""

import time
from collections.abc import Callable

import msgspec
import structlog

from qkms_node.consensus.model.replica import Replica
from qkms_node.service.qkd.link_policy import EndQber
from qkms_qkd.unreadable import UNREADABLE

log = structlog.get_logger(__name__)

EXPIRES_S = 15.0
"""A report counts for this long. A peer that hangs keeps its connection open, but stops repeating its report."""


class LinkCondition(msgspec.Struct, frozen=True):
    """One end of a link. `problem`: why no key can be drawn, if so. `exhausted`: only keys are lacking.

    `relayed`: relays are declared for it, or saw its last key. `down`: it supplies only its stock. `refuses`:
    an alarm or a setting forbids its keys. `qbers`: as this end measures them, by KME.
    """

    responds: bool
    problem: str = ""
    exhausted: bool = False
    relayed: bool = False
    down: bool = False
    refuses: bool = False
    qbers: dict[str, EndQber] = {}


class Report(msgspec.Struct, frozen=True, tag="report"):
    """A node's condition: the epochs whose root it holds, its links by peer, and why it cannot pass a root on.

    `addresses`: of its KMEs. While they differ from its attachment, the ledger may have it in the wrong site.
    """

    sealed: bool = False
    epochs: tuple[int, ...] = ()
    links: dict[str, LinkCondition] = {}
    trouble: str = ""
    addresses: tuple[str, ...] = ()
    token_failed: bool = False
    serves_encryptors: bool = False


class DirectEnvelope(msgspec.Struct, frozen=True, tag="envelope"):
    """A root envelope without a QKD key, which must not leave its site."""

    epoch: int
    mlkem_ciphertext: bytes
    x25519_public: bytes
    sealed: bytes


_decoder: msgspec.msgpack.Decoder[Report | DirectEnvelope] = msgspec.msgpack.Decoder(Report | DirectEnvelope)


def decode_note(data: bytes) -> Report | DirectEnvelope | None:
    """Returns None for a note that this release cannot read."""
    try:
        return _decoder.decode(data)
    except UNREADABLE:
        return None


class Notes:
    """Sends notes, and keeps the latest that have arrived. `on_news` is called when there is a new one.

    `envelopes`: by epoch, with the sender; whoever opens one removes it.
    """

    MAX_ENVELOPES = 64

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._reports: dict[str, Report] = {}
        self._arrived_s: dict[str, float] = {}
        self.envelopes: dict[int, tuple[str, DirectEnvelope]] = {}
        self.on_news: Callable[[], None] = lambda: None
        replica.listen_for_notes(self._receive)

    @property
    def reports(self) -> dict[str, Report]:
        """The reports that have not expired, by connected peer."""
        expired = self.expired
        return {peer: report for peer, report in self._reports.items() if peer not in expired}

    @property
    def expired(self) -> frozenset[str]:
        """The connected peers that have stopped reporting."""
        oldest_s = time.monotonic() - EXPIRES_S
        return frozenset(peer for peer in self._reports if self._arrived_s[peer] < oldest_s)

    def is_silent(self, peer: str) -> bool:
        """Whether a peer has stopped answering Raft, which shows some seconds before its report expires."""
        return peer in self._replica.status().silent

    def send(self, peer: str, note: Report | DirectEnvelope) -> None:
        """Sends a note over the connection to `peer`, if there is one."""
        self._replica.send_note(peer, msgspec.msgpack.encode(note))

    def _receive(self, peer: str, data: bytes | None) -> None:
        if data is None:
            self._reports.pop(peer, None)
            self._arrived_s.pop(peer, None)
        elif isinstance(note := decode_note(data), Report):
            is_known = self.reports.get(peer) == note
            self._arrived_s[peer] = time.monotonic()
            if is_known:
                return
            self._reports[peer] = note
        elif note is not None:
            self.envelopes[note.epoch] = peer, note
            if len(self.envelopes) > self.MAX_ENVELOPES:
                del self.envelopes[next(iter(self.envelopes))]
        else:
            log.warning("note.unreadable", peer=peer, bytes=len(data))
            return
        self.on_news()
