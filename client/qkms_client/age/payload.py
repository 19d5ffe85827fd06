"""The header and payload of an age file (https://age-encryption.org/v1), on binary file objects.

    payload key = HKDF-SHA-256(ikm = file key, salt = nonce, info = "payload")
    file        = header || nonce (16) || chunks

Each chunk is 64 KiB of plaintext under ChaCha20-Poly1305. Its nonce is a counter and a flag on the last chunk, so
chunks cannot be reordered, and a truncated file is detected.
"""

import hmac
import secrets
from collections.abc import Callable, Iterator
from typing import BinaryIO

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from qkms.crypto.hkdf import expand, extract
from qkms_client.age.stanzas import MAX_LINE, MAX_LINES, Stanza, decode_base64, encode_base64, read_stanza
from qkms_client.errors import FileRejected

FILE_KEY_BYTES = 16
CHUNK = 64 * 1024
_TAG = 16
_NONCE = 16
_INTRO = b"age-encryption.org/v1"
_END = b"---"

Progress = Callable[[int], None]


def encrypt_payload(
    source: BinaryIO, target: BinaryIO, file_key: bytes, stanzas: list[Stanza], done: Progress
) -> None:
    """Writes the encrypted file. `done` gets the number of bytes read with each chunk."""
    header = b"\n".join((_INTRO, b"".join(stanza.encoded() for stanza in stanzas) + _END))
    target.write(b"%b %b\n" % (header, encode_base64(_mac(file_key, header))))
    nonce = secrets.token_bytes(_NONCE)
    target.write(nonce)
    cipher = ChaCha20Poly1305(_derive_key(file_key, nonce, b"payload"))
    for number, chunk, last in _read_chunks(source, CHUNK):
        target.write(cipher.encrypt(_chunk_nonce(number, last), chunk, None))
        done(len(chunk))


def read_header(source: BinaryIO) -> tuple[list[Stanza], bytes, bytes]:
    """Reads the header; returns its stanzas, the bytes that its MAC covers, and the MAC. Raises FileRejected."""
    covered = bytearray()

    def line() -> bytes:
        found = source.readline(MAX_LINE)
        covered.extend(found)
        if not found.endswith(b"\n"):
            raise FileRejected("the file is truncated, or its age header is damaged")
        return found[:-1]

    if line() != _INTRO:
        raise FileRejected("this is not an age file, or an armored one, which is not supported")
    stanzas: list[Stanza] = []
    while len(stanzas) < MAX_LINES:
        first = line()
        if first.startswith(_END + b" "):
            del covered[len(covered) - len(first) - 1 + len(_END) :]
            return stanzas, bytes(covered), decode_base64(first[len(_END) + 1 :])
        stanzas.append(read_stanza(first, line))
    raise FileRejected("the age header is damaged: too many stanzas")


def decrypt_payload(
    source: BinaryIO, target: BinaryIO, file_key: bytes, covered: bytes, mac: bytes, done: Progress
) -> None:
    """Writes the plaintext of a file whose header has been read. Raises FileRejected.

    What has been written by then must be discarded: the end of the file may be missing.
    """
    if len(file_key) != FILE_KEY_BYTES or not hmac.compare_digest(mac, _mac(file_key, covered)):
        raise FileRejected("the header of the file was altered")
    nonce = source.read(_NONCE)
    if len(nonce) != _NONCE:
        raise FileRejected("the file is truncated")
    cipher = ChaCha20Poly1305(_derive_key(file_key, nonce, b"payload"))
    for number, chunk, last in _read_chunks(source, CHUNK + _TAG):
        try:
            plain = cipher.decrypt(_chunk_nonce(number, last), chunk, None)
        except (InvalidTag, ValueError):
            raise FileRejected(f"the file is truncated or was altered, at its chunk {number + 1}") from None
        if not plain and number:
            raise FileRejected("the file has an empty chunk at its end")
        target.write(plain)
        done(len(chunk))


def _read_chunks(source: BinaryIO, size: int) -> Iterator[tuple[int, bytes, bool]]:
    """Numbered chunks, and whether each is the last; an empty file has one empty chunk."""
    number, chunk = 0, _read_exactly(source, size)
    while True:
        following = _read_exactly(source, size) if len(chunk) == size else b""
        yield number, chunk, not following
        if not following:
            return
        number, chunk = number + 1, following


def _read_exactly(source: BinaryIO, size: int) -> bytes:
    """`size` bytes, or fewer only at the end: pipes may return less at a time."""
    parts = []
    while size and (part := source.read(size)):
        parts.append(part)
        size -= len(part)
    return b"".join(parts)


def _chunk_nonce(number: int, last: bool) -> bytes:
    return number.to_bytes(11, "big") + bytes((last,))


def _derive_key(file_key: bytes, salt: bytes, info: bytes) -> bytes:
    return expand(extract(salt, file_key), info, 32)


def _mac(file_key: bytes, header: bytes) -> bytes:
    return hmac.digest(_derive_key(file_key, b"", b"header"), header, "sha256")
