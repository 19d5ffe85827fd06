"""What nodes send each other outside the ledger: reports, and root envelopes within a site.

Notes may be lost, and are sent again. Unknown fields and kinds are ignored, so that later releases can add some.
"""

from collections.abc import Callable

import msgspec
import structlog

from qkms_node.consensus.model.replica import Replica
from qkms_node.service.qkd.link_policy import EndQber
from qkms_qkd.unreadable import UNREADABLE

log = structlog.get_logger(__name__)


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

    `reports`: by connected peer. `envelopes`: by epoch, with the sender; whoever opens one removes it.
    """

    MAX_ENVELOPES = 64

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self.reports: dict[str, Report] = {}
        self.envelopes: dict[int, tuple[str, DirectEnvelope]] = {}
        self.on_news: Callable[[], None] = lambda: None
        replica.listen_for_notes(self._receive)

    def send(self, peer: str, note: Report | DirectEnvelope) -> None:
        """Sends a note over the connection to `peer`, if there is one."""
        self._replica.send_note(peer, msgspec.msgpack.encode(note))

    def _receive(self, peer: str, data: bytes | None) -> None:
        if data is None:
            self.reports.pop(peer, None)
        elif isinstance(note := decode_note(data), Report):
            if self.reports.get(peer) == note:
                return
            self.reports[peer] = note
        elif note is not None:
            self.envelopes[note.epoch] = peer, note
            if len(self.envelopes) > self.MAX_ENVELOPES:
                del self.envelopes[next(iter(self.envelopes))]
        else:
            log.warning("note.unreadable", peer=peer, bytes=len(data))
            return
        self.on_news()
