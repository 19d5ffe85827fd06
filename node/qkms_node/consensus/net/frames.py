"""Encodes messages as frames of a byte stream, and decodes them.

A frame is a 4-byte big-endian length, one byte for the kind, and the body:

    VERSION    one message, a msgpack array whose first element is its tag
    ENCRYPTED  a record under a key of a QKD link, which contains frames of the first kind (`encrypted_frames`)

The first frame of a stream is a Hello or Superseded. This module does not decide who may send which message.
"""

from collections.abc import Callable

import msgspec

from qkms_node.consensus.model.messages import Greeting, KnownMembers, LinkMessage, Message, Received
from qkms_qkd.unreadable import UNREADABLE

VERSION = 1
ENCRYPTED = 2
RECORD_BYTES = 256 * 1024
"""Plain frames are combined into one encrypted record until it reaches this size.

An encrypted frame may therefore be this much larger than the limit for a plain one.
"""
_PREFIX = 5
_RECORD_OVERHEAD = 64


class FrameRejected(Exception):
    """The bytes are not a valid frame; the connection they came from is closed."""

    code = "FRAME_REJECTED"


_encoder = msgspec.msgpack.Encoder()
_hello: msgspec.msgpack.Decoder[Greeting] = msgspec.msgpack.Decoder(Greeting)
_message: msgspec.msgpack.Decoder[Message | LinkMessage] = msgspec.msgpack.Decoder(Message | LinkMessage)


def frame(message: Received) -> bytes:
    """Encodes one message as a frame."""
    if type(message) is KnownMembers:
        return framed(VERSION, _encoder.encode((message.__struct_config__.tag, message.newest.to_array())))
    return framed(VERSION, _encoder.encode(message))


def framed(kind: int, body: bytes) -> bytes:
    """Builds a frame of this kind: VERSION or ENCRYPTED."""
    return (len(body) + 1).to_bytes(4, "big") + bytes((kind,)) + body


def reject_encrypted(_: bytes) -> bytes:
    """Rejects every encrypted frame, because no key was agreed on. Raises FrameRejected."""
    raise FrameRejected("an encrypted frame, but no key was agreed on")


class FrameReader:
    """Splits a byte stream into messages. The first frame must be a Hello.

    `decrypt` decrypts the body of an encrypted frame and returns the frames in it; it raises FrameRejected. After
    an encrypted frame, plain frames are rejected, because an attacker who has broken TLS could have inserted them.
    With `encrypted_only`, all plain frames after the Hello are rejected, except those that agree on a key.
    """

    def __init__(
        self, max_bytes: int, decrypt: Callable[[bytes], bytes] = reject_encrypted, *, encrypted_only: bool = False
    ) -> None:
        self._max_bytes = max_bytes
        self._decrypt = decrypt
        self._buffer = bytearray()
        self._greeted = self._encrypted = False
        self._encrypted_only = encrypted_only

    def allow_plain(self) -> None:
        """Ends `encrypted_only`."""
        self._encrypted_only = False

    def feed(self, data: bytes) -> list[Received]:
        """Returns the messages completed by `data`. Raises FrameRejected."""
        self._buffer += data
        messages: list[Received] = []
        start = 0
        while (end := self._end(self._buffer, start)) is not None:
            kind = self._buffer[start + 4]
            body = bytes(self._buffer[start + _PREFIX : end])
            start = end
            if kind == ENCRYPTED:
                messages += self._decrypt_frames(body)
            else:
                messages.append(self._plain(body))
        del self._buffer[:start]
        return messages

    def _end(self, buffer: bytearray | bytes, start: int) -> int | None:
        """Returns the end of the frame at `start`, or None while it is incomplete."""
        if len(buffer) - start < _PREFIX:
            return None
        length = int.from_bytes(buffer[start : start + 4], "big")
        kind = buffer[start + 4]
        limit = self._max_bytes + (RECORD_BYTES + _RECORD_OVERHEAD if kind == ENCRYPTED else 0)
        if not 1 <= length <= limit:
            raise FrameRejected(f"frame of {length} bytes; the limits are 1 and {limit}")
        if kind not in (VERSION, ENCRYPTED):
            raise FrameRejected(f"unknown frame version {kind}; this node supports {VERSION}")
        end = start + 4 + length
        return end if end <= len(buffer) else None

    def _plain(self, body: bytes) -> Received:
        message = self._decode(body)
        if self._encrypted or (self._encrypted_only and not isinstance(message, Greeting | LinkMessage)):
            raise FrameRejected("a plain frame, but only frames encrypted under a QKD key are accepted")
        return message

    def _decrypt_frames(self, body: bytes) -> list[Received]:
        if not self._greeted:
            raise FrameRejected("an encrypted frame before the Hello")
        frames = self._decrypt(body)
        self._encrypted = True
        messages: list[Received] = []
        start = 0
        while (end := self._end(frames, start)) is not None:
            if frames[start + 4] != VERSION:
                raise FrameRejected("an encrypted frame inside another")
            messages.append(self._decode(frames[start + _PREFIX : end]))
            start = end
        if start != len(frames):
            raise FrameRejected("an encrypted frame contains an incomplete frame")
        return messages

    def _decode(self, body: bytes) -> Received:
        try:
            if self._greeted:
                return _message.decode(body)
            hello = _hello.decode(body)
        except UNREADABLE as error:
            raise FrameRejected(f"frame of {len(body)} bytes is not a message: {error}") from error
        self._greeted = True
        return hello
