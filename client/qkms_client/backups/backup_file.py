"""Reads, decrypts and verifies backup files offline, and joins recovery shares.

The header says what decrypts the backup: recovery shares or a passphrase. The
content of the header is authenticated only after `verify` has read the whole
file with the key.
"""

import shutil
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from datetime import datetime
from typing import BinaryIO

from cryptography import x509
from google.protobuf.message import DecodeError

from qkms.backups.places import place_backup
from qkms.backups.segment_files import decode_position
from qkms.branches import Place
from qkms.crypto.backup import (
    CHUNK_BYTES,
    MAGIC,
    MAX_HEADER_BYTES,
    ChunkDecryptor,
    FrameReader,
    derive_key_and_secret,
    read_preamble,
    unwrap_file_key,
)
from qkms.crypto.kem import HybridPrivateKey
from qkms.crypto.passphrase import Argon2Parameters
from qkms.crypto.recovery import RecoveryKey, join_shares, read_share
from qkms.errors import BackupRejected, CryptoError, SealedRejected, SharesRejected
from qkms.fs.blocking import wrap_source
from qkms.fs.passphrases import (
    cut_first_line,
    list_candidates,
    list_windows_candidates,
    parse_passphrase,
)
from qkms.positions import Position
from qkms.redacted import Redacted
from qkms.v1 import cluster_pb2 as pb
from qkms_client.backups.backup_signer import explain_doubt
from qkms_client.codec import mapping
from qkms_client.errors import AnswerNotUnderstood, BackupInvalid, RecoveryFailed
from qkms_client.types.history import History
from qkms_client.types.roots import BackupCheck, BackupInfo

START_BYTES = len(MAGIC) + 4 + MAX_HEADER_BYTES


@dataclass(frozen=True, repr=False, eq=False)
class OpenedBackup(Redacted):
    """A backup with its parsed header and its file key.

    Attributes:
        history_start: How its history began. It is None for a first history, and for backups before 0.5.0.
        doubt: Why nothing proves that a node wrote it. It is empty if its signature or its passphrase does.
        passphrase_truncated: Whether only the first line of a binary or PEM passphrase file protects the backup.
    """

    info: BackupInfo
    before: bytes
    file_key: bytes
    history_start: History | None
    place: Place
    doubt: str
    passphrase_truncated: bool = False


def make_seekable(file: BinaryIO) -> BinaryIO:
    """Returns a backup as a stream that can be read twice. Closing it leaves `file` open. Raises OSError.

    `file` needs only `read`. If it cannot seek, it is copied to a temporary file, still encrypted.
    """
    source = wrap_source(file)
    if source.seekable():
        return source
    with ExitStack() as stack:
        copy = stack.enter_context(tempfile.TemporaryFile())
        shutil.copyfileobj(source, copy)
        stack.pop_all()
    return copy


def read_info(file: BinaryIO) -> BackupInfo:
    """Reads the header of a backup without verifying it. Raises BackupInvalid."""
    return _info(_header(file)[0])


def read_position(file: BinaryIO) -> Position | None:
    """Reads where a backup ends, without verifying it; None for one from before 0.4.0. Raises BackupInvalid."""
    header = _header(file)[0]
    return decode_position(header.position) if header.HasField("position") else None


def read_place(file: BinaryIO) -> Place:
    """Reads what tells a backup's branch, without verifying it. Raises BackupInvalid."""
    return place_backup(_header(file)[0])


def read_history_start(file: BinaryIO) -> History | None:
    """Reads how a backup's history began; None for a first one, and before 0.5.0. Raises BackupInvalid."""
    return _history_start(_header(file)[0])


def is_made_before(info: BackupInfo, time: datetime | None) -> bool:
    """Whether a backup is free of the changes from `time` on; without a time, every backup is."""
    return time is None or (info.create_time is not None and info.create_time < time)


def open_backup(
    file: BinaryIO,
    passphrase: bytes | None,
    shares: Sequence[str],
    trusted: Sequence[x509.Certificate],
    signature: bytes | None = None,
) -> OpenedBackup:
    """Decrypts the file key with a passphrase or recovery shares, and checks who has signed the backup.

    Args:
        passphrase: It may be the content of its file.
        trusted: The CAs under which a node must have signed, or `UNCHECKED`.
        signature: By default, it is read from beside the file.

    Raises:
        BackupInvalid: The backup is damaged, or the passphrase is wrong.
        RecoveryFailed: The shares do not decrypt this backup.
    """
    header, before = _header(file)
    candidates: Iterable[bytes | None] = [passphrase]
    truncated: list[bytes] = []
    if passphrase and header.HasField("passphrase"):
        candidates = dict.fromkeys(
            [*list_candidates(passphrase), passphrase, *list_windows_candidates(passphrase)]
        )
        if b"\n" in parse_passphrase(passphrase):
            truncated = [cut_first_line(passphrase)]
    for candidate in candidates:
        private, secret = _backup_key(header, candidate, shares)
        secret = secret if header.has_secret else b""
        with suppress(SealedRejected):
            file_key = unwrap_file_key(
                private, header.sealed_file_key, header.cluster_id, header.recovery_set_id, secret
            )
            info = _info(header)
            return OpenedBackup(
                info,
                before,
                file_key,
                _history_start(header),
                place_backup(header),
                "" if header.HasField("passphrase") else explain_doubt(file, info, before, signature, trusted),
                candidate in truncated,
            )
    raise BackupInvalid("the key does not open this backup: wrong passphrase, or altered header")


def verify(file: BinaryIO, opened: OpenedBackup) -> BackupCheck:
    """Decrypts a backup completely and checks every byte. Raises BackupInvalid."""
    file.seek(len(opened.before))
    opener = ChunkDecryptor(opened.file_key, opened.before)
    frames = FrameReader()
    records = 0
    try:
        for data in _read_chunks(file, CHUNK_BYTES):
            records += len(frames.feed(opener.feed(data)))
        records += len(frames.feed(opener.finish()))
        frames.finish()
    except BackupRejected as error:
        raise BackupInvalid(str(error)) from error
    # The first record holds the roots, the second the ledger's scalars.
    return BackupCheck(opened.info, max(0, records - 2), file.tell())


def _read_chunks(file: BinaryIO, size: int) -> Iterator[bytes]:
    """Yields the rest of a file in pieces of `size` bytes."""
    source = wrap_source(file)
    while data := source.read(size):
        yield data


def _header(file: BinaryIO) -> tuple[pb.BackupHeader, bytes]:
    file.seek(0)
    try:
        data, before = read_preamble(wrap_source(file).read(START_BYTES))
        return pb.BackupHeader.FromString(data), before
    except BackupRejected as error:
        raise BackupInvalid(str(error)) from error
    except DecodeError as error:
        raise BackupInvalid("the header of this backup is damaged") from error


def _backup_key(
    header: pb.BackupHeader, passphrase: bytes | None, shares: Sequence[str]
) -> tuple[HybridPrivateKey, bytes]:
    if header.HasField("passphrase"):
        if passphrase is None:
            raise BackupInvalid(
                "this backup needs a passphrase, and none was given; give it with --passphrase-file"
            )
        derivation = header.passphrase
        try:
            parameters = Argon2Parameters(
                derivation.salt, derivation.memory_kib, derivation.passes, derivation.lanes
            )
            return derive_key_and_secret(passphrase, parameters)
        except CryptoError as error:
            raise BackupInvalid(f"the passphrase or its parameters cannot be used: {error}") from error
    if not header.recovery_set_id:  # any shares would open it, and nobody would ask for its signature
        raise BackupInvalid("this backup names neither a passphrase nor a recovery set: it is damaged or forged")
    if not shares:
        raise RecoveryFailed(
            f"this backup needs shares of recovery set {header.recovery_set_id}; none were given; give them"
        )
    key = join_share_texts(shares, header.recovery_set_id)
    return key.private, key.secret


def _history_start(header: pb.BackupHeader) -> History | None:
    try:
        return mapping.record(History, header.history_start) if header.HasField("history_start") else None
    except AnswerNotUnderstood as error:
        raise BackupInvalid("the header of this backup is damaged") from error


def _info(header: pb.BackupHeader) -> BackupInfo:
    try:
        create_time = mapping.time(header.create_time)
    except AnswerNotUnderstood as error:
        raise BackupInvalid("the header of this backup is damaged: it has an impossible time") from error
    return BackupInfo(
        cluster_id=header.cluster_id,
        node_id=header.node_id,
        revision=header.revision,
        create_time=create_time,
        active_epoch=header.active_epoch,
        key_count=header.key_count,
        recovery_set_id=header.recovery_set_id,
        history=header.history,
        has_secret=header.has_secret,
    )


def join_share_texts(texts: Sequence[str], wanted_set: str = "") -> RecoveryKey:
    """Joins the texts of recovery shares to the recovery key. Raises RecoveryFailed, which names a bad share.

    With a backup's `wanted_set`, the shares of other sets are left out, because they may be for other backups.
    """
    shares = []
    for number, text in enumerate(texts, start=1):
        try:
            shares.append(read_share(text))
        except SharesRejected as error:
            raise RecoveryFailed(f"share number {number} of the given ones: {error}") from None
    wanted = [share for share in shares if wanted_set in ("", share.set_id)]
    if shares and not wanted:
        given = " and ".join(sorted({f"set {share.set_id}" for share in shares}))
        raise RecoveryFailed(
            f"the shares belong to {given}, but this backup needs set {wanted_set}; "
            "give shares of that set, even if it has been replaced"
        )
    try:
        return join_shares(wanted)
    except SharesRejected as error:
        raise RecoveryFailed(str(error)) from None
