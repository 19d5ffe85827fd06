"""Authenticated classical channel between the two parties, over any transport of frames.

A tag covers every message. Frames enter a running tag for each direction; `confirm` exchanges and checks the tags
of all frames since its last call. After the last keys no more messages are possible. Bob's tag goes first, so
Alice never tags messages that a forger drew out of her. A forged, added or reordered frame is found at the next
`confirm` at the latest, and a block's key is not used before its last one. Each direction has its own keys, so
frames cannot be reflected. Pure except for the transport, which the caller provides and which is responsible for
timeouts.
"""

import hmac
from collections.abc import Sequence
from typing import Protocol

from qkms_qkd.bb84.distillation.authentication import RunningTag
from qkms_qkd.bb84.distillation.errors import BlockDiscarded
from qkms_qkd.bb84.distillation.messages import Discard, Message, Tag, decode, encode


class Transport(Protocol):
    """Carries frames to the other party in order. It is not trusted."""

    async def send(self, frame: bytes) -> None:
        """Sends a frame."""

    async def receive(self) -> bytes:
        """Waits for the next frame."""


class AuthenticatedChannel:
    """One block's conversation at one party; the keys are one-time keys in order of use."""

    def __init__(
        self,
        transport: Transport,
        own_keys: Sequence[bytes],
        peer_keys: Sequence[bytes],
        sent_frame: bytes,
        received_frame: bytes,
        tags_first: bool,
    ) -> None:
        """`sent_frame` and `received_frame` are the frames exchanged before the keys were agreed on; the first tag
        covers them. `tags_first` is true for Bob."""
        self._tags_first = tags_first
        self._transport = transport
        own, *self._own_left = (RunningTag(key) for key in own_keys)
        peer, *self._peer_left = (RunningTag(key) for key in peer_keys)
        self._own = own
        self._peer = peer
        self._own.add(sent_frame)
        self._peer.add(received_frame)
        self.sent_bytes = 0
        self.sent_frames = 0

    async def send(self, message: Message) -> None:
        """Sends a message, covered by the next tag."""
        frame = encode(message)
        self._own.add(frame)
        await self._put(frame)

    async def receive[Struct: Message](self, form: type[Struct]) -> Struct:
        """The next message, which must be of this type. Raises BlockDiscarded."""
        return await self._receive((form,))

    async def receive_either[Struct: Message, Other: Message](
        self, one: type[Struct], other: type[Other]
    ) -> Struct | Other:
        """The next message, which must be of one of two types. Raises BlockDiscarded."""
        return await self._receive((one, other))

    async def confirm(self) -> None:
        """Exchanges tags over everything since the last call. Raises BlockDiscarded if they do not match."""
        if self._tags_first:
            await self._put(encode(Tag(self._own.tag())))
        due = self._peer.tag()
        received = decode_expected(await self._transport.receive(), (Tag,)).tag
        if not hmac.compare_digest(due, received):
            raise BlockDiscarded("MESSAGE_FORGED", "the received messages differ from what the other party sent")
        if not self._tags_first:
            await self._put(encode(Tag(self._own.tag())))
        if self._own_left:
            self._own, self._peer = self._own_left.pop(0), self._peer_left.pop(0)

    async def _receive[Struct: Message](self, forms: tuple[type[Struct], ...]) -> Struct:
        frame = await self._transport.receive()
        message = decode_expected(frame, forms)
        self._peer.add(frame)
        return message

    async def _put(self, frame: bytes) -> None:
        self.sent_bytes += len(frame)
        self.sent_frames += 1
        await self._transport.send(frame)


async def discard(transport: Transport, reason: BlockDiscarded) -> None:
    """Tells the other party, without a tag: an attacker who can forge this message can also cut the channel."""
    await transport.send(encode(Discard(reason.code, reason.message)))


def decode_expected[Struct: Message](frame: bytes, forms: tuple[type[Struct], ...]) -> Struct:
    """Decodes a frame, whose message must be of one of these types. Raises BlockDiscarded."""
    message = decode(frame)
    if isinstance(message, Discard):
        raise BlockDiscarded("PEER_DISCARDED", f"the other party discarded the block: {message.reason[:200]}")
    if not isinstance(message, forms):
        wanted = " or ".join(form.__name__ for form in forms)
        raise BlockDiscarded("MESSAGE_MALFORMED", f"received {type(message).__name__} instead of {wanted}")
    return message
