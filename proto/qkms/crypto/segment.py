"""The segment file format, version 1: the ledger's changes after a backup, as numbered frames.

    file  = "QKMSSGMT" || the preamble of a backup || frames
    frame = head || CRC-32 of head || body || CRC-32 of body || size of the frame (4)
    head  = counter (4) || size of body (4) || start || end || time (8) || revision (8) || number of keys (4)
    body  = AES-256-GCM(k, nonce = counter, associated data = head)
    k     = HKDF(salt = a key from the active root, file key, LP(label, SHA-256(all bytes before the frames)))

Numbers are big-endian. The header wraps the file key as in a backup, so nodes cannot read old segments. The root
authenticates the frames, since anybody can encrypt to the recovery key; a restore takes it from the backup. Heads
are in clear, so that frames can be chosen without a key. The checksums only tell damage from a torn write.
A segment may be spread over several files, each with the same bytes before its frames.
"""

import hashlib
import struct
import zlib
from typing import NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from qkms.crypto import backup, labels
from qkms.crypto.hkdf import Octets, expand, extract
from qkms.errors import BackupRejected
from qkms.positions import CHECK_BYTES, Position

MAGIC = b"QKMSSGMT"
MAX_PREAMBLE_BYTES = len(MAGIC) + len(backup.MAGIC) + 4 + backup.MAX_HEADER_BYTES
_HEAD = struct.Struct(f">IIQI{CHECK_BYTES}sQI{CHECK_BYTES}sQQI")
_MAX_TIME_MS = 2**45
HEAD_BYTES = _HEAD.size + 4
TRAILER_BYTES = 8


class FrameHead(NamedTuple):
    """The unencrypted head of a frame.

    Frame number `counter`, counted from 1, has the changes after `start`, up to `end`. `time_ms`, `revision` and
    `key_count` describe the ledger at `end`.
    """

    counter: int
    body_bytes: int
    start: Position
    end: Position
    time_ms: int
    revision: int
    key_count: int

    @property
    def size(self) -> int:
        """The bytes of the whole frame."""
        return HEAD_BYTES + self.body_bytes + TRAILER_BYTES


def preamble(header: bytes) -> bytes:
    """Everything before the frames."""
    return MAGIC + backup.preamble(header)


def read_preamble(start: bytes) -> tuple[bytes, bytes]:
    """Reads the header and the whole preamble from the start of a file. Raises BackupRejected."""
    if not start.startswith(MAGIC):
        raise BackupRejected("this is not a segment")
    header, before = backup.read_preamble(start[len(MAGIC) :])
    return header, MAGIC + before


def derive_branch(root: Octets) -> bytes:
    """What a root contributes to the keys of segments. It reveals nothing about the root."""
    return expand(root, labels.lp(labels.SEGMENT_BRANCH), 32)


def read_head(frame: bytes) -> FrameHead:
    """Reads a frame's first HEAD_BYTES, without authenticating them. Raises BackupRejected."""
    if len(frame) < HEAD_BYTES or _checksum(frame[: _HEAD.size]) != frame[_HEAD.size : HEAD_BYTES]:
        raise BackupRejected("its head is damaged")
    fields = _HEAD.unpack_from(frame)
    head = FrameHead(fields[0], fields[1], Position(*fields[2:5]), Position(*fields[5:8]), *fields[8:])
    if head.body_bytes > backup.MAX_RECORD_BYTES or head.time_ms > _MAX_TIME_MS:
        raise BackupRejected("its head is damaged")
    return head


def is_undamaged(frame: bytes) -> bool:
    """Whether the body of a whole frame matches its trailer."""
    return frame[-TRAILER_BYTES:] == _build_trailer(frame[HEAD_BYTES:-TRAILER_BYTES])


class FrameCipher:
    """Encrypts or decrypts the frames of one segment."""

    def __init__(self, file_key: bytes, branch: bytes, preamble: bytes) -> None:
        info = labels.lp(labels.SEGMENT_FRAMES, hashlib.sha256(preamble).digest())
        self._cipher = AESGCM(expand(extract(branch, file_key), info, 32))
        self._counter = 0

    def encrypt(
        self, content: bytes, start: Position, end: Position, time_ms: int, revision: int, key_count: int
    ) -> bytes:
        """Returns the next frame."""
        self._counter += 1
        size = len(content) + backup.TAG_BYTES
        head = _HEAD.pack(self._counter, size, *start, *end, time_ms, revision, key_count)
        body = self._cipher.encrypt(self._counter.to_bytes(12, "big"), content, head)
        return b"".join((head, _checksum(head), body, _build_trailer(body)))

    def decrypt(self, frame: bytes) -> bytes:
        """Returns the content of a whole frame, and authenticates its head. Raises BackupRejected."""
        nonce = read_head(frame).counter.to_bytes(12, "big")
        try:
            return self._cipher.decrypt(nonce, frame[HEAD_BYTES:-TRAILER_BYTES], frame[: _HEAD.size])
        except InvalidTag:
            raise BackupRejected("it is forged or altered: no holder of the root wrote it") from None


def _checksum(data: bytes) -> bytes:
    return zlib.crc32(data).to_bytes(4, "big")


def _build_trailer(body: bytes) -> bytes:
    return _checksum(body) + (HEAD_BYTES + len(body) + TRAILER_BYTES).to_bytes(4, "big")
