"""The payload of an age file (https://age-encryption.org/v1), on binary file objects.

    payload key = HKDF-SHA-256(ikm = file key, salt = nonce, info = "payload")
    file        = header || nonce (16) || chunks

Each chunk is 64 KiB of plaintext under ChaCha20-Poly1305. Its nonce is a counter and a flag on the last chunk, so
chunks cannot be reordered, and a truncated file is detected.
"""

import secrets
from collections.abc import Callable, Iterator
from typing import BinaryIO

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from qkms.crypto.hkdf import expand, extract
from qkms.fs.awaiting import settle
from qkms.fs.blocking import wrap_source
from qkms_client.errors import FileRejected

CHUNK = 64 * 1024
_TAG = 16
_NONCE = 16

Progress = Callable[[int], object]
Write = Callable[[bytes], object]


def encrypt_payload(source: BinaryIO, write: Write, file_key: bytes, done: Progress) -> None:
    """Writes the payload. `done` gets the number of bytes read with each chunk."""
    nonce = secrets.token_bytes(_NONCE)
    write(nonce)
    cipher = _build_cipher(file_key, nonce)
    for number, chunk, last in _read_chunks(source, CHUNK):
        write(cipher.encrypt(_chunk_nonce(number, last), chunk, None))
        settle(done(len(chunk)))


def decrypt_payload(source: BinaryIO, write: Write, file_key: bytes, done: Progress) -> None:
    """Writes the plaintext of a file whose header has been read. Raises FileRejected.

    What has been written by then must be discarded: the end of the file may be missing.
    """
    cipher = _build_cipher(file_key, _read_nonce(source))
    for number, chunk, last in _read_chunks(source, CHUNK + _TAG):
        write(_decrypt_chunk(cipher, number, chunk, last))
        settle(done(len(chunk)))


def copy_payload(source: BinaryIO, write: Write, file_key: bytes, done: Progress) -> None:
    """Writes the payload as it is. Raises FileRejected unless its last chunk verifies.

    That check tells a complete file from one that is still being written, whose writer would lose the rest.
    """
    nonce = _read_nonce(source)
    write(nonce)
    for number, chunk, last in _read_chunks(source, CHUNK + _TAG):
        if last:
            _decrypt_chunk(_build_cipher(file_key, nonce), number, chunk, last)
        write(chunk)
        settle(done(len(chunk)))


def _read_nonce(source: BinaryIO) -> bytes:
    nonce = wrap_source(source).read(_NONCE)
    if len(nonce) != _NONCE:
        raise FileRejected("the file is truncated")
    return nonce


def _decrypt_chunk(cipher: ChaCha20Poly1305, number: int, chunk: bytes, last: bool) -> bytes:
    try:
        plain = cipher.decrypt(_chunk_nonce(number, last), chunk, None)
    except InvalidTag, ValueError:
        raise FileRejected(f"the file is truncated or was altered, at its chunk {number + 1}") from None
    if not plain and number:
        raise FileRejected("the file has an empty chunk at its end")
    return plain


def _read_chunks(source: BinaryIO, size: int) -> Iterator[tuple[int, bytes, bool]]:
    """Numbered chunks, and whether each is the last; an empty file has one empty chunk."""
    read = wrap_source(source).read
    number = 0
    chunk = read(size)
    while True:
        following = read(size) if len(chunk) == size else b""
        yield number, chunk, not following
        if not following:
            return
        number = number + 1
        chunk = following


def _chunk_nonce(number: int, last: bool) -> bytes:
    return number.to_bytes(11, "big") + bytes((last,))


def _build_cipher(file_key: bytes, nonce: bytes) -> ChaCha20Poly1305:
    return ChaCha20Poly1305(expand(extract(nonce, file_key), b"payload", 32))
