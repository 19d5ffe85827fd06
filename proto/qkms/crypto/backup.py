"""The backup file format, version 1: a plaintext header, then encrypted chunks in a STREAM.

    file   = "QKMSBKUP" || 0x01 || header length (4, big-endian) || header || chunks
    header = BackupHeader of cluster.proto, with the file key wrapped to the backup key and its secret, if any
    k      = HKDF-Expand(file key, LP(label, SHA-256(all bytes before the chunks)), 32)
    chunk  = AES-256-GCM(k, nonce = counter (11, big-endian) || last (1), up to 64 KiB)

With STREAM (Hoang, Reyhanitabar, Rogaway and Vizar, 2015), a chunk can be decrypted
only at its position, and the last one only as the last. So a file that was truncated,
reordered, extended or spliced is rejected, and no plaintext is released before its
chunk has been verified. The plaintext is a sequence of length-prefixed records: first
the roots, then the ledger's snapshot. The chunk key depends on the header, so altering
the header makes every chunk unreadable. Each file has its own file key, so nonces never
repeat.
"""

import hashlib
from collections.abc import Iterable, Iterator

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from qkms.crypto import labels
from qkms.crypto.hkdf import expand
from qkms.crypto.hybrid_encryption import Purpose, decrypt_with, encrypt_to
from qkms.crypto.kem import MLKEM_SEED_BYTES, X25519_BYTES, HybridPrivateKey, HybridPublicKey
from qkms.crypto.passphrase import Argon2Parameters, passphrase_keys
from qkms.crypto.recovery import SECRET_BYTES
from qkms.errors import BackupRejected, InvalidInput

MAGIC = b"QKMSBKUP\x01"
CHUNK_BYTES = 64 * 1024
TAG_BYTES = 16
FILE_KEY_BYTES = 32
MAX_HEADER_BYTES = 16 * 1024
MAX_RECORD_BYTES = 64 * 1024 * 1024
_PREFIX = len(MAGIC) + 4
_ENCRYPTED_CHUNK = CHUNK_BYTES + TAG_BYTES


def preamble(header: bytes) -> bytes:
    """Everything before the chunks. Raises InvalidInput for a header over 16 KiB."""
    if len(header) > MAX_HEADER_BYTES:
        raise InvalidInput(f"the backup header has {len(header)} bytes; the maximum is {MAX_HEADER_BYTES}")
    return MAGIC + len(header).to_bytes(4, "big") + header


def read_preamble(start: bytes) -> tuple[bytes, bytes]:
    """Reads the header and the whole preamble from the start of a file; 16,397 bytes are enough.

    Raises BackupRejected.
    """
    if start[: len(MAGIC) - 1] != MAGIC[:-1]:
        raise BackupRejected("this is not a qkms backup")
    if start[: len(MAGIC)] != MAGIC:
        raise BackupRejected("this backup has another format version; restore it with the release that wrote it")
    size = int.from_bytes(start[len(MAGIC) : _PREFIX], "big")
    if len(start) < _PREFIX or size > MAX_HEADER_BYTES or len(start) < _PREFIX + size:
        raise BackupRejected("the header of this backup is damaged or truncated")
    return start[_PREFIX : _PREFIX + size], start[: _PREFIX + size]


def encrypt_chunks(file_key: bytes, preamble: bytes, payload: Iterable[bytes]) -> Iterator[bytes]:
    """Encrypts `payload` into chunks while the iterator is consumed."""
    cipher = _cipher(file_key, preamble)
    buffer = bytearray()
    counter = 0
    for part in payload:
        buffer += part
        while len(buffer) > CHUNK_BYTES:
            yield cipher.encrypt(_nonce(counter, last=False), bytes(buffer[:CHUNK_BYTES]), None)
            del buffer[:CHUNK_BYTES]
            counter += 1
    yield cipher.encrypt(_nonce(counter, last=True), bytes(buffer), None)


class ChunkDecryptor:
    """Decrypts chunks as their bytes arrive, in pieces of any size."""

    def __init__(self, file_key: bytes, preamble: bytes) -> None:
        self._cipher = _cipher(file_key, preamble)
        self._buffer = bytearray()
        self._counter = 0

    def feed(self, data: bytes) -> bytes:
        """Returns the plaintext of all chunks completed by `data`, except the last. Raises BackupRejected."""
        self._buffer += data
        plaintext = bytearray()
        while len(self._buffer) > _ENCRYPTED_CHUNK:
            plaintext += self._decrypt(bytes(self._buffer[:_ENCRYPTED_CHUNK]), last=False)
            del self._buffer[:_ENCRYPTED_CHUNK]
        return bytes(plaintext)

    def finish(self) -> bytes:
        """Returns the plaintext of the last chunk, after all bytes have been fed. Raises BackupRejected."""
        return self._decrypt(bytes(self._buffer), last=True)

    def _decrypt(self, chunk: bytes, last: bool) -> bytes:
        try:
            plaintext = self._cipher.decrypt(_nonce(self._counter, last), chunk, None)
        except InvalidTag as error:
            raise BackupRejected(
                f"chunk {self._counter} does not verify: this backup was truncated, reordered or altered"
            ) from error
        self._counter += 1
        return plaintext


def _cipher(file_key: bytes, preamble: bytes) -> AESGCM:
    info = labels.lp(labels.BACKUP_STREAM, hashlib.sha256(preamble).digest())
    return AESGCM(expand(file_key, info, FILE_KEY_BYTES))


def _nonce(counter: int, last: bool) -> bytes:
    return counter.to_bytes(11, "big") + bytes([last])


def derive_key_and_secret(passphrase: bytes, parameters: Argon2Parameters) -> tuple[HybridPrivateKey, bytes]:
    """Derives the backup key and its secret from a passphrase, with the time and memory cost of `parameters`.

    Raises InvalidInput.
    """
    keys = passphrase_keys(passphrase, parameters)
    seed = expand(keys.key, labels.lp(labels.BACKUP_PASSPHRASE_KEY), MLKEM_SEED_BYTES + X25519_BYTES)
    secret = expand(keys.key, labels.lp(labels.BACKUP_PASSPHRASE_SECRET), SECRET_BYTES)
    return HybridPrivateKey.from_bytes(seed), secret


def wrap_file_key(
    public: HybridPublicKey, file_key: bytes, cluster_id: str, recovery_set: str, secret: bytes = b""
) -> bytes:
    """Wraps a file key to a backup key; `recovery_set` is empty if the backup key comes from a passphrase."""
    return encrypt_to(public, file_key, (labels.BACKUP_KEY, cluster_id, recovery_set), secret)


def unwrap_file_key(
    private: HybridPrivateKey, wrapped: bytes, cluster_id: str, recovery_set: str, secret: bytes = b""
) -> bytes:
    """The inverse of `wrap_file_key`. Raises SealedRejected."""
    return decrypt_with(private, wrapped, (labels.BACKUP_KEY, cluster_id, recovery_set), secret)


def handover(cluster_id: str, node_id: str, restore_id: str) -> Purpose:
    """The purpose that a file key is bound to when it is wrapped to the restoring node."""
    return (labels.RESTORE_HANDOVER, cluster_id, node_id, restore_id)


def frame(record: bytes) -> bytes:
    """Encodes a record of the plaintext: its length (4 bytes, big-endian), then its bytes."""
    return len(record).to_bytes(4, "big") + record


class FrameReader:
    """Splits the plaintext into records as it arrives."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes) -> list[bytes]:
        """Returns the records completed by `data`. Raises BackupRejected for a record over 64 MiB."""
        self._buffer += data
        records: list[bytes] = []
        start = 0
        while len(self._buffer) - start >= 4:
            size = int.from_bytes(self._buffer[start : start + 4], "big")
            if size > MAX_RECORD_BYTES:
                raise BackupRejected(f"this backup has a record of {size} bytes; the maximum is 64 MiB")
            if len(self._buffer) - start - 4 < size:
                break
            records.append(bytes(self._buffer[start + 4 : start + 4 + size]))
            start += 4 + size
        del self._buffer[:start]
        return records

    def finish(self) -> None:
        """Raises BackupRejected if the plaintext ended within a record."""
        if self._buffer:
            raise BackupRejected("this backup is incomplete: it ends within a record")
