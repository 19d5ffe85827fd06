"""Backs up the ledger at one revision, with the root epochs it needs, encrypted to a backup key.

The backup is made from a node's memory, in a thread, while commands continue to be applied. Nothing stored on the
nodes can decrypt it, only the backup key, which is held as recovery shares or derived from a passphrase.
Its secret keeps the protection of QKD. Before a backup without one, the ledger records the roots as exposed.
`qkms.crypto.backup` defines the format, and `qkms.backups.signature` the signature.
"""

import asyncio
import hashlib
import secrets
import uuid
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass, field

import msgspec
import structlog

from qkms.backups.places import encode_marks
from qkms.backups.segment_files import encode_position
from qkms.backups.signature import Signer
from qkms.crypto.backup import FILE_KEY_BYTES, encrypt_chunks, frame, preamble, wrap_file_key
from qkms.crypto.kem import HybridPublicKey
from qkms.crypto.segment import derive_branch
from qkms.errors import CryptoError
from qkms.net.sockets import is_own_address
from qkms.positions import Position
from qkms.v1 import cluster_pb2 as pb
from qkms_node.access.guard import Guard
from qkms_node.config.node import Config
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.ledger.backups.frames import read_position
from qkms_node.ledger.backups.rules import find_last_backup_ms
from qkms_node.ledger.commands import ExposeRoots, ReportBackup
from qkms_node.ledger.history.marks import read_branch
from qkms_node.ledger.history.records import HistoryRecord
from qkms_node.ledger.keys.internal import count_keys
from qkms_node.ledger.roots import exposure
from qkms_node.ledger.roots.records import RootRecord
from qkms_node.ledger.roots.recovery import present_set
from qkms_node.ledger.roots.restore import IN_USE
from qkms_node.ledger.state import State
from qkms_node.ledger.store.snapshot import snapshot
from qkms_node.pki import tls_files
from qkms_node.service.access.authorization import admit
from qkms_node.service.disasters.supersession import Supersession
from qkms_node.service.ledger.freshness import LINEARIZABLE, STALE_OK, Consistency, Freshness
from qkms_node.service.ledger.proposer import Proposer, make_request
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.root_store.recovery_secret import unwrap_secret
from qkms_node.service.root_store.roots import RootStore

log = structlog.get_logger(__name__)

MESSAGE_BYTES = 256 * 1024
NO_RECOVERY_KEY = "the cluster has no recovery key; create that key with `qkms recovery init`"


@dataclass(frozen=True)
class PassphraseKey:
    """A public key and a secret that the caller has derived from a passphrase; older clients send no secret."""

    public: HybridPublicKey
    derivation: pb.PassphraseKey
    secret: bytes = field(default=b"", repr=False)


class Capture:
    """One backup. `pieces` encodes and encrypts it, about 256 KiB at a time; consume it in a thread."""

    def __init__(self, header: pb.BackupHeader, file_key: bytes, records: Iterator[bytes]) -> None:
        self.header = header
        self.digest = hashlib.sha256()
        self.size = 0
        self.pieces = self._encrypt(file_key, records)

    def sign(self, signer: Signer) -> bytes:
        """Returns the signature file, once all pieces have been consumed."""
        return signer.sign(self.digest.digest(), self.size)

    def _encrypt(self, file_key: bytes, records: Iterator[bytes]) -> Iterator[bytes]:
        before = preamble(self.header.SerializeToString())
        piece = bytearray(before)
        for chunk in encrypt_chunks(file_key, before, records):
            if len(piece) >= MESSAGE_BYTES:
                yield self._take(piece)
            piece += chunk
        yield self._take(piece)

    def _take(self, piece: bytearray) -> bytes:
        data = bytes(piece)
        piece.clear()
        self.digest.update(data)
        self.size += len(data)
        return data


class Backup:
    """Creates backups, and records them in the ledger."""

    def __init__(
        self,
        config: Config,
        guard: Guard,
        store: LedgerStore,
        roots: RootStore,
        proposer: Proposer,
        freshness: Freshness,
        supersession: Supersession,
        now_ms: Callable[[], int],
    ) -> None:
        self._supersession = supersession
        self._config = config
        self._guard = guard
        self._store = store
        self._roots = roots
        self._proposer = proposer
        self._freshness = freshness
        self._now_ms = now_ms
        self._last = (0, 0)
        """History and time of the last backup of this process, which the ledger may lack."""

    @property
    def consistency(self) -> Consistency:
        """The consistency of a backup that is saved here: linearizable, unless this node is superseded."""
        return LINEARIZABLE if self._supersession.claim is None else STALE_OK

    async def save(
        self, principal: str, key: PassphraseKey | str, address: str = "", *, allow_superseded: bool = False
    ) -> AsyncIterator[tuple[bytes, bytes | None]]:
        """Yields the backup file in pieces, and then an empty piece with the signature.

        Args:
            key: See `capture`.
            address: The caller's network address.
            allow_superseded: Whether a node that was given up may save a backup. By default it refuses, because a
                routine backup would silently lack every change since then.

        Raises:
            QkmsError: NO_QUORUM, ROOT_NOT_READY, or an error of `capture`; only before the first piece.
        """
        ledger = self._store
        if not allow_superseded:
            options = f"--node {self._config.node.id} --allow-superseded"
            self._supersession.require_current(f"ask a node of that history, or save this side with {options}")
        if self._supersession.claim is not None:
            self._admit_at_superseded(principal, key, address)
            ledger = await self._supersession.complete_ledger()
        elif isinstance(key, PassphraseKey):
            await admit(self._guard, self._freshness, LINEARIZABLE, principal, "backup.save")
            await self._announce_exposure(principal, key)
        else:
            await admit(self._guard, self._freshness, LINEARIZABLE, principal, "backup.save_to_recovery_key")
        capture = self.capture(principal, key, ledger=ledger)
        try:
            signer = await asyncio.to_thread(self.load_signer)
        except tls_files.TlsFilesInvalid as error:  # an unsigned backup is better than none
            signer = None
            log.error("backup.not_signed", reason=str(error))
        while piece := await asyncio.to_thread(next, capture.pieces, b""):
            yield piece, None
        await self.report(principal, capture)
        yield b"", capture.sign(signer) if signer else b""

    def _admit_at_superseded(self, principal: str, key: PassphraseKey | str, address: str) -> None:
        """Authorizes a backup at a superseded node. Raises QkmsError.

        This node's ledger lacks all later revocations, so a permission in it must not be enough to get every key.
        A backup under the caller's own passphrase is therefore allowed only from this node's machine.
        """
        if not isinstance(key, PassphraseKey):
            self._guard.require(principal, "backup.save_to_recovery_key")
            return
        self._guard.require(principal, "backup.save")
        if not is_own_address(address):
            raise InvalidField(
                "passphrase",
                f"node {self._config.node.id} is superseded, and takes one only from its own machine; "
                "run the command there, or save to the recovery key",
            )

    async def _announce_exposure(self, principal: str, key: PassphraseKey) -> None:
        with self._store.view() as state:
            if not _would_expose(state, key):
                return
            # A backup that is going to fail exposes nothing.
            for root in state.roots.list_in_use():
                self._roots.root(root)
        request_id = str(uuid.uuid4())
        await self._proposer.execute(ExposeRoots(make_request(request_id, principal, "ExposeRoots", b"")))
        log.warning("backup.exposes_roots", principal=principal)

    def capture(
        self,
        principal: str,
        key: PassphraseKey | str,
        *,
        is_extra: bool = False,
        ledger: LedgerStore | None = None,
    ) -> Capture:
        """Begins a backup of this node's ledger. A `key` that is text is the recovery set; empty: the current one.

        Raises QkmsError SEALED, ROOT_NOT_READY, RECOVERY_CONFLICT.
        """
        with (ledger or self._store).view() as state:
            header = self._describe(state, read_position(state))
            if isinstance(key, PassphraseKey):
                if _would_expose(state, key):
                    raise QkmsError("ROOT_NOT_READY", "the root changed as the backup began; retry", 0.2)
                # Until the cluster version rises, a backup must serve to go back to the older release.
                public = key.public
                secret = key.secret if exposure.is_recorded(state) else b""
                header.passphrase.CopyFrom(key.derivation)
            else:
                header.recovery_set_id, public = _find_recovery_key(state, key)
                secret = unwrap_secret(self._roots, state)
            state.active_root()
            roots = self._encode_roots([root for root in state.roots.values() if root.state in IN_USE])
            rows = snapshot(state)
            header.revision = state.revision
            header.key_count = count_keys(state)
            header.is_extra = is_extra
            if (history := state.histories.get(state.history_id)) is not None:
                _describe_history(header.history_start, history)
        file_key = self._add_file_key(header, public, secret)
        log.warning("backup.begun", principal=principal, revision=header.revision, keys=header.key_count)
        return Capture(header, file_key, _frame_records(roots, rows))

    def begin_segment(self, state: State, start: Position) -> tuple[pb.BackupHeader, bytes, bytes]:
        """Returns a new segment's header, its file key, and the root's part of its key. Raises like `capture`."""
        header = self._describe(state, start)
        header.recovery_set_id, public = _find_recovery_key(state, "")
        branch = derive_branch(self._roots.root(state.active_root()).reveal())
        return header, self._add_file_key(header, public, unwrap_secret(self._roots, state)), branch

    def _describe(self, state: State, position: Position) -> pb.BackupHeader:
        return pb.BackupHeader(
            cluster_id=self._config.cluster.id,
            node_id=self._config.node.id,
            history=state.history_id,
            active_epoch=state.active_epoch,
            position=encode_position(position),
            marks=encode_marks(read_branch(state).marks),
        )

    def _add_file_key(self, header: pb.BackupHeader, public: HybridPublicKey, secret: bytes) -> bytes:
        header.has_secret = bool(secret)
        header.create_time.FromMilliseconds(self._now_ms())
        file_key = secrets.token_bytes(FILE_KEY_BYTES)
        try:
            header.sealed_file_key = wrap_file_key(
                public, file_key, header.cluster_id, header.recovery_set_id, secret
            )
        except CryptoError as error:
            raise InvalidField("passphrase.public_key", str(error)) from error
        return file_key

    def load_signer(self) -> Signer:
        """Reads this node's certificate and key. Raises TlsFilesInvalid."""
        pem = tls_files.read(self._config.tls)
        try:
            return Signer(pem.certificate + pem.ca, pem.private_key)
        except ValueError:
            raise tls_files.TlsFilesInvalid(f"{self._config.tls.ca}: is not a valid certificate in PEM") from None

    async def report(self, principal: str, capture: Capture) -> bool:
        """Records a finished backup in the ledger, and so in the audit log. Returns False if that failed."""
        header = capture.header
        request_id = str(uuid.uuid4())
        create_ms = header.create_time.ToMilliseconds()
        self._last = max(self._last, (header.history, create_ms))
        request = make_request(request_id, principal, "ReportBackup", request_id.encode())
        command = ReportBackup(
            request, header.node_id, header.recovery_set_id, header.history, create_ms, capture.digest.digest()
        )
        try:
            await self._proposer.execute(command)
        except QkmsError as error:
            log.info("backup.not_reported", code=error.code, reason=error.message)
            return False
        self._last = (0, 0)
        return True

    def find_last_ms(self) -> int:
        """Returns the time of the current history's newest backup, by any node or caller; 0: none is known."""
        history, own_ms = self._last
        with self._store.view() as state:
            return max(find_last_backup_ms(state), own_ms if history == state.history_id else 0)

    def _encode_roots(self, in_use: list[RootRecord]) -> bytes:
        return msgspec.msgpack.encode({root.epoch: bytes(self._roots.root(root).reveal()) for root in in_use})


def _describe_history(message: pb.History, history: HistoryRecord) -> None:
    message.id = history.history_id
    message.first_version = history.first_version
    message.cause = history.cause.value  # type: ignore[assignment]
    message.base_revision = history.base_revision
    message.start_time.FromMilliseconds(history.start_ms)
    message.base_time.FromMilliseconds(history.base_ms)


def _would_expose(state: State, key: PassphraseKey) -> bool:
    return not key.secret and exposure.is_recorded(state) and bool(exposure.find_safe_epoch(state))


def _find_recovery_key(state: State, expected: str) -> tuple[str, HybridPublicKey]:
    present = present_set(state)
    if not present or expected not in ("", present):
        changed = f"the current recovery set is {present or 'none'}, not {expected}; check it and retry"
        message = changed if expected else NO_RECOVERY_KEY
        raise QkmsError("RECOVERY_CONFLICT", message, expected=expected, actual=present or "none")
    record = state.recovery[present]
    return present, HybridPublicKey(record.mlkem_public, record.x25519_public)


def _frame_records(first: bytes, rows: Iterator[bytes]) -> Iterator[bytes]:
    yield frame(first)
    for row in rows:
        yield frame(row)
