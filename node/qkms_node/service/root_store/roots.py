"""The roots this node holds, and their sealed file on its disk.

The file `roots.sealed` holds every root this node can use, and the private key for its root envelopes. It is
sealed as configured in [seal] and replaced as a whole. A root must be durable here before this node confirms it,
or stages it as leader. In mode `peers` there is no file: after a restart the node creates a new envelope key and
receives the roots again.

While the store is sealed, none of this is in memory. A store is sealed until its secret is supplied, and when an
operator seals it; the latter survives a restart, through the file `sealed` beside the store. The ledger determines
the order of epochs and which nodes get their roots.

A token may hang, so whatever needs one is awaited from a thread. State and file change only on the event loop, and
only if the store was not sealed during the wait. A token may also end its session. The store then stays open,
since sealing would stop all nodes of one HSM together, but it can take no root until the next login.
"""

import asyncio
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import msgspec

from qkms.crypto.kem import HybridPrivateKey
from qkms.fs import lookup
from qkms.fs.atomic import remove_durably, replace_durably
from qkms.redacted import Redacted
from qkms.sentences import add_cause
from qkms_node.errors import QkmsError
from qkms_node.keys.hierarchy.root import derive_kek
from qkms_node.keys.secret import KeyEncryptionKey, RootSecret
from qkms_node.ledger.roots.records import RootRecord
from qkms_node.service.root_store.seals.factory import SealFactory
from qkms_node.service.root_store.seals.keyfile import KeyFileSeal
from qkms_node.service.root_store.seals.seal import (
    PinRejected,
    Seal,
    SealError,
    SealRejected,
    SecretNeeded,
    SessionLost,
    SessionSeal,
)
from qkms_node.shared_work import wait_shared

FILE_NAME = "roots.sealed"
MARK_NAME = "sealed"
BY_OPERATOR = "an operator sealed this node"

RootId = tuple[int, bytes]
"""An epoch and the commitment to its root: during a restore, two clusters may use the same epoch number."""


class RootStoreError(Exception):
    """The root store cannot be used; the message names the file or token and the remedy."""

    code = "ROOT_STORE_INVALID"


class _HeldRoot(Redacted, msgspec.Struct, frozen=True):
    epoch: int
    commitment: bytes
    root: bytes


class _Content(Redacted, msgspec.Struct, frozen=True):
    share_key: bytes
    roots: list[_HeldRoot]


@dataclass(frozen=True, repr=False)
class _Opened:
    """An opened store that is not in use yet. `new_file`: what to write first, if there was no file."""

    seal: Seal | None
    envelope_key: HybridPrivateKey
    roots: dict[RootId, RootSecret]
    new_file: bytes | None = None

    def wipe(self) -> None:
        for root in self.roots.values():
            root.wipe()
        if self.seal is not None:
            self.seal.wipe()


class RootStore:
    """Holds this node's roots in memory that can be wiped.

    The constructor opens the store, and raises RootStoreError if that fails. In two cases the store stays sealed
    instead: if it needs a secret from an operator, and if the token rejects the PIN. An error over a PIN would
    make a supervisor restart the node again and again, until the token locks.

    `token_problem` says why the token cannot be used. It is empty if the token works, or if the store is waiting
    for an operator.
    """

    def __init__(self, folder: Path, factory: SealFactory, cluster_id: str, node_id: str) -> None:
        self._path = folder / FILE_NAME
        self._mark = folder / MARK_NAME
        self._factory = factory
        self._cluster_id = cluster_id
        self._node_id = node_id
        self._seal: Seal | None = None
        self._envelope_key: HybridPrivateKey | None = None
        self._roots: dict[RootId, RootSecret] = {}
        self._keks: dict[RootId, KeyEncryptionKey] = {}
        self._next_wipe = threading.Event()
        self._erased_in_memory = False
        self._writing = asyncio.Lock()
        self._opening = asyncio.Lock()
        self.on_seal: Callable[[], None] = lambda: None
        self.reason = BY_OPERATOR
        self.token_problem = ""
        if not lookup.exists(self._mark):
            try:
                self._adopt(self._open(b"", self._next_wipe))
            except SecretNeeded as needed:
                self.reason = str(needed)
            except PinRejected as rejected:
                self.reason = self.token_problem = str(rejected)
            except SealError as error:
                raise RootStoreError(f"{self._path}: {error}") from error

    @property
    def mode(self) -> str:
        """The seal mode."""
        return self._factory.mode

    @property
    def sealed(self) -> bool:
        """Whether the store has not been opened, so that no root is held."""
        return self._envelope_key is None

    @property
    def can_store(self) -> bool:
        """Whether the store can take a new root."""
        return not self.sealed and not self.token_problem

    @property
    def needs_secret(self) -> bool:
        """Whether `unseal` needs the secret as an argument."""
        return self._factory.needs_secret

    @property
    def stored(self) -> bool:
        """Whether the file may exist; without one, `unseal` creates a new store."""
        try:
            return lookup.exists(self._path)
        except OSError:
            return True

    @property
    def envelope_key(self) -> HybridPrivateKey:
        """The private key that unwraps this node's root envelopes. Raises QkmsError SEALED."""
        if self._envelope_key is None:
            raise self._refusal()
        return self._envelope_key

    def list_warnings(self) -> list[str]:
        """What an operator must correct before the next rotation."""
        failed = self.token_problem and not self.sealed
        return (
            [add_cause("this node cannot store a new root, because its HSM fails", self.token_problem)]
            if failed
            else []
        )

    def check_key_file(self) -> str:
        """Returns a warning if the seal's key file no longer opens the store, and otherwise an empty text."""
        seal = self._seal
        problem = seal.check_file() if isinstance(seal, KeyFileSeal) else ""
        return problem and f"{problem}, so this node could not open its roots after a restart"

    def holds(self, record: RootRecord) -> bool:
        """Whether this node has the root that the ledger committed to."""
        return (record.epoch, record.commitment) in self._roots

    def root(self, record: RootRecord) -> RootSecret:
        """The root of a ledger epoch. Raises QkmsError SEALED, or ROOT_NOT_READY if this node lacks it."""
        if self.sealed:
            raise self._refusal()
        held = self._roots.get((record.epoch, record.commitment))
        if held is None:
            raise QkmsError(
                "ROOT_NOT_READY",
                f"node {self._node_id} does not hold root epoch {record.epoch} yet; retry, or ask another node",
                retry_after_s=0.5,
                epoch=record.epoch,
            )
        return held

    def kek(self, record: RootRecord) -> KeyEncryptionKey:
        """The key encryption key of a ledger epoch. Raises the same errors as `root`."""
        root = self.root(record)
        kek = self._keks.get((record.epoch, record.commitment))
        if kek is None:
            kek = self._keks[record.epoch, record.commitment] = derive_kek(root, record.epoch)
        return kek

    async def store(self, epoch: int, commitment: bytes, root: RootSecret) -> None:
        """Like `store_all`, for one root."""
        await self.store_all({(epoch, commitment): root})

    async def store_all(self, roots: dict[RootId, RootSecret]) -> None:
        """Stores roots. On return they are durable, except in mode peers.

        Raises QkmsError SEALED, or RootStoreError; then the roots are not held, so that nobody confirms them.
        """
        await self._save(roots)

    def held(self) -> list[RootId]:
        """Ids of the held roots, ascending."""
        return sorted(self._roots)

    def open_epochs(self) -> list[int]:
        """Epochs whose root is held, ascending."""
        return sorted({epoch for epoch, _ in self._roots})

    async def erase(self, ended: Iterable[RootId]) -> None:
        """Wipes roots from memory and removes them from the file, also those whose removal failed earlier."""
        for root_id in ended:
            self._erased_in_memory = True
            self._roots.pop(root_id).wipe()
            kek = self._keks.pop(root_id, None)
            if kek is not None:
                kek.wipe()
        if self._erased_in_memory:
            await self._save({})
            self._erased_in_memory = False

    def seal(self) -> bool:
        """Wipes all secrets until `unseal`, even across restarts; returns False if already sealed that way."""
        self.wipe()  # also if it is sealed already: this ends an `unseal` in progress
        self.reason = BY_OPERATOR
        if lookup.exists(self._mark):
            return False
        replace_durably(self._mark, b"")
        return True

    async def unseal(self, secret: bytes, on_open: Callable[[], None] = lambda: None) -> bool:
        """Opens the store; returns False if it was open. Raises SealError, also if `seal` is called meanwhile.

        An open store whose token has failed logs in again, and returns True.

        `secret`: the passphrase or PIN; if empty, the configured one is used. `on_open` is called even if the
        caller has given up by then.
        """
        wiped = self._next_wipe
        await self._opening.acquire()
        # Nothing stops the thread if the caller gives up. Until it has ended, a retry must not start another.
        unsealing = asyncio.create_task(self._unseal(secret, wiped, on_open))
        unsealing.add_done_callback(lambda _: self._opening.release())
        return await wait_shared(unsealing)

    async def _unseal(self, secret: bytes, wiped: threading.Event, on_open: Callable[[], None]) -> bool:
        if not self.sealed:
            if not self.token_problem:
                return False
            await self._log_in(secret)
            on_open()
            return True
        try:
            if not wiped.is_set():
                opened = await asyncio.to_thread(self._open, secret, wiped)
                if not wiped.is_set():
                    self._adopt(opened)
                    remove_durably(self._mark)
                    on_open()
                    return True
                opened.wipe()
        except SealError:
            if not wiped.is_set():
                raise
        raise SealError("it was sealed again while this call waited; unseal it once more if you want it open")

    async def check_token(self) -> None:
        """Updates `token_problem`, and logs in if that is needed and the node can read a PIN that may be right."""
        if self._seal is not None:
            with suppress(SealError, QkmsError):
                await self._use(self._seal.seal, b"", retry_login=True)
        elif self.token_problem and not self.needs_secret:
            wiped = self._next_wipe
            try:
                await self.unseal(b"")
            except SealError as error:
                if self.sealed and not wiped.is_set():
                    self.reason = self.token_problem = str(error)

    async def _log_in(self, pin: bytes) -> None:
        seal = self._require_seal()
        assert isinstance(seal, SessionSeal)
        await asyncio.to_thread(self._factory.use_pin, pin, seal.log_in)
        self.token_problem = ""

    @property
    def stores(self) -> bool:
        """Whether this node may keep sealed secrets on its disk; not in mode peers."""
        return self._factory.stores

    async def encrypt_local(self, payload: bytes, purpose: str) -> bytes:
        """Encrypts another secret of this node with its seal. It can only be decrypted for the same purpose.

        Raises QkmsError SEALED, SealError.
        """
        return await self._use(self._require_seal().seal, msgspec.msgpack.encode((purpose, payload)))

    async def decrypt_local(self, sealed: bytes, purpose: str) -> bytes:
        """The inverse of `encrypt_local`. Raises QkmsError SEALED, SealRejected, another SealError."""
        opened = await self._use(self._require_seal().open, sealed)
        found, payload = msgspec.msgpack.decode(opened, type=tuple[str, bytes])
        if found != purpose:
            raise SealRejected(f"a secret encrypted for {found} cannot be used for {purpose}")
        return payload

    def _require_seal(self) -> Seal:
        if self._seal is None:
            raise self._refusal()
        return self._seal

    def wipe(self) -> None:
        """Wipes every secret in memory, and calls `on_seal` for those held elsewhere."""
        self._next_wipe.set()
        self._next_wipe = threading.Event()
        for kek in self._keks.values():
            kek.wipe()
        for root in self._roots.values():
            root.wipe()
        self._keks.clear()
        self._roots.clear()
        self._envelope_key = None
        if self._seal is not None:
            self._seal.wipe()
        self._seal = None
        self.token_problem = ""
        self.on_seal()

    def _open(self, secret: bytes, wiped: threading.Event) -> _Opened:
        """Reads and decrypts the store, or prepares a new one. Raises SealError.

        It does not change this object, so it can run in a thread. `_adopt` puts the result to use.
        """
        if not self._factory.stores:
            return _Opened(None, HybridPrivateKey.generate(), {})
        stored = lookup.read_optional(self._path)
        seal = self._factory.create(stored, secret, wiped)
        try:
            if stored is None:
                envelope_key = HybridPrivateKey.generate()
                return _Opened(seal, envelope_key, {}, seal.seal(_encode(envelope_key, {})))
            content = _decode(seal.open(stored))
            roots = {(held.epoch, held.commitment): RootSecret(held.root) for held in content.roots}
            return _Opened(seal, HybridPrivateKey.from_bytes(content.share_key), roots)
        except BaseException:
            seal.wipe()
            raise

    def _adopt(self, opened: _Opened) -> None:
        try:
            if opened.new_file is not None:
                replace_durably(self._path, opened.new_file)
        except OSError:
            opened.wipe()
            raise
        self._seal = opened.seal
        self._roots = opened.roots
        self._envelope_key = opened.envelope_key
        self.token_problem = ""

    async def _save(self, added: dict[RootId, RootSecret]) -> None:
        async with self._writing:
            envelope_key = self.envelope_key
            if self._seal is not None:
                try:
                    sealed = await self._use(self._seal.seal, _encode(envelope_key, self._roots | added))
                except SealError as error:
                    raise RootStoreError(f"{self._path}: {error}") from error
                replace_durably(self._path, sealed)
            self._roots |= added

    async def _use(self, method: Callable[[bytes], bytes], data: bytes, *, retry_login: bool = False) -> bytes:
        """Calls a method of the seal. Raises SealError, or QkmsError SEALED if the store is sealed meanwhile.

        A login starts a process, so one that has failed is only repeated with `retry_login`.
        """
        if self.mode != "pkcs11":
            return method(data)
        wiped = self._next_wipe
        try:
            try:
                result = await asyncio.to_thread(method, data)
            except SessionLost as lost:
                if self.needs_secret:
                    raise SealError(f"{lost}; the PIN is needed to log in again, so run `qkms unseal`") from None
                if wiped.is_set() or (self.token_problem and not retry_login):
                    raise SealError(self.token_problem) from None
                await self._log_in(b"")
                result = await asyncio.to_thread(method, data)
            if not wiped.is_set():
                self.token_problem = ""
                return result
        except SealError as error:
            if not wiped.is_set():
                if isinstance(error, PinRejected) or not isinstance(error, SealRejected):
                    self.token_problem = str(error)
                    raise SealError(str(error)) from error  # not SealRejected: the data may be intact
                raise
        raise self._refusal()

    def _refusal(self) -> QkmsError:
        return QkmsError(
            "SEALED",
            f"node {self._node_id} is sealed: {self.reason}; ask another node, or unseal it (qkms unseal)",
            retry_after_s=1.0,
            node=self._node_id,
        )


def replace_envelope_key(content: bytes) -> bytes:
    """Returns the opened content of a store with the same roots, and a new envelope key. Raises SealError."""
    return msgspec.msgpack.encode(_Content(HybridPrivateKey.generate().to_bytes(), _decode(content).roots))


def _encode(envelope_key: HybridPrivateKey, roots: dict[RootId, RootSecret]) -> bytes:
    held = [_HeldRoot(epoch, commitment, bytes(root.reveal())) for (epoch, commitment), root in roots.items()]
    return msgspec.msgpack.encode(_Content(envelope_key.to_bytes(), held))


def _decode(content: bytes) -> _Content:
    try:
        return msgspec.msgpack.decode(content, type=_Content)
    except msgspec.MsgspecError as error:
        raise SealError(f"the content has an unknown format ({error}); use the release that wrote it") from error
