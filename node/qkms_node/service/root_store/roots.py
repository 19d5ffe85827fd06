"""The roots this node holds, and their sealed file on its disk.

The file `roots.sealed` holds every root this node can use, and the private key for its root envelopes. It is
sealed as configured in [seal] and replaced as a whole. A root must be durable here before this node confirms it,
or stages it as leader. In mode `peers` there is no file: after a restart the node creates a new envelope key and
receives the roots again.

While the store is sealed, none of this is in memory. A store is sealed until its secret is supplied, and when an
operator seals it; the latter survives a restart, through the file `sealed` beside the store. The ledger determines
the order of epochs and which nodes get their roots.
"""

from collections.abc import Callable, Iterable
from pathlib import Path

import msgspec

from qkms.kem import HybridPrivateKey
from qkms.programs.files import remove_durably, replace_durably
from qkms.redacted import Redacted
from qkms_node.errors import QkmsError
from qkms_node.keys.root import derive_kek
from qkms_node.keys.secret import KeyEncryptionKey, RootSecret
from qkms_node.ledger.root_records import RootRecord
from qkms_node.service.root_store.seals.making import SealMaker
from qkms_node.service.root_store.seals.seal import Seal, SealError, SealRejected, SecretNeeded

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


class RootStore:
    """Roots in wipeable memory. Raises RootStoreError if the store cannot be opened, unless it needs a secret."""

    def __init__(self, folder: Path, maker: SealMaker, cluster_id: str, node_id: str) -> None:
        self._path = folder / FILE_NAME
        self._mark = folder / MARK_NAME
        self._maker = maker
        self._cluster_id = cluster_id
        self._node_id = node_id
        self._seal: Seal | None = None
        self._envelope_key: HybridPrivateKey | None = None
        self._roots: dict[RootId, RootSecret] = {}
        self._keks: dict[RootId, KeyEncryptionKey] = {}
        self.on_seal: Callable[[], None] = lambda: None
        self.reason = BY_OPERATOR
        if not self._mark.exists():
            try:
                self._open(b"")
            except SecretNeeded as needed:
                self.reason = str(needed)
            except SealError as error:
                raise RootStoreError(f"{self._path}: {error}") from error

    @property
    def mode(self) -> str:
        """The seal mode."""
        return self._maker.mode

    @property
    def sealed(self) -> bool:
        """Whether the store has not been opened, so that no root is held."""
        return self._envelope_key is None

    @property
    def needs_secret(self) -> bool:
        """Whether `unseal` needs the secret as an argument."""
        return self._maker.needs_secret

    @property
    def stored(self) -> bool:
        """Whether the file exists; without one, `unseal` creates a new store."""
        return self._path.exists()

    @property
    def envelope_key(self) -> HybridPrivateKey:
        """The private key that opens this node's root envelopes. Raises QkmsError SEALED."""
        if self._envelope_key is None:
            raise self._refusal()
        return self._envelope_key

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
                f"node {self._node_id} has not opened root epoch {record.epoch} yet; retry, or ask another node",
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

    def keep(self, epoch: int, commitment: bytes, root: RootSecret) -> None:
        """Like `keep_all`, for one root."""
        self.keep_all({(epoch, commitment): root})

    def keep_all(self, roots: dict[RootId, RootSecret]) -> None:
        """Stores roots. On return they are durable, except in mode peers.

        Raises QkmsError SEALED.
        """
        if self.sealed:
            raise self._refusal()
        self._roots |= roots
        self._save()

    def held(self) -> list[RootId]:
        """Ids of the held roots, ascending."""
        return sorted(self._roots)

    def open_epochs(self) -> list[int]:
        """Epochs whose root is held, ascending."""
        return sorted({epoch for epoch, _ in self._roots})

    def erase(self, ended: Iterable[RootId]) -> None:
        """Wipes roots from memory and removes them from the file."""
        for root_id in ended:
            self._roots.pop(root_id).wipe()
            kek = self._keks.pop(root_id, None)
            if kek is not None:
                kek.wipe()
        self._save()

    def seal(self) -> bool:
        """Wipes all secrets until `unseal`, even across restarts; returns False if already sealed that way."""
        if self._mark.exists():
            return False
        replace_durably(self._mark, b"")
        self.wipe()
        self.reason = BY_OPERATOR
        return True

    def unseal(self, secret: bytes) -> bool:
        """Opens the store; returns False if it was open. May take a while. Raises SealError.

        `secret`: the passphrase or PIN; if empty, the configured one is used.
        """
        if not self.sealed:
            return False
        self._open(secret)
        remove_durably(self._mark)
        return True

    @property
    def stores(self) -> bool:
        """Whether this node may keep sealed secrets on its disk; not in mode peers."""
        return self._maker.stores

    def seal_own(self, payload: bytes, purpose: str) -> bytes:
        """Seals another secret of this node like the roots. It can only be opened for the same purpose.

        Raises QkmsError SEALED, SealError.
        """
        return self._opened().seal(msgspec.msgpack.encode((purpose, payload)))

    def open_own(self, sealed: bytes, purpose: str) -> bytes:
        """The inverse of `seal_own`. Raises QkmsError SEALED, SealRejected, another SealError."""
        found, payload = msgspec.msgpack.decode(self._opened().open(sealed), type=tuple[str, bytes])
        if found != purpose:
            raise SealRejected(f"a secret sealed for {found} cannot be opened for {purpose}")
        return payload

    def _opened(self) -> Seal:
        if self._seal is None:
            raise self._refusal()
        return self._seal

    def wipe(self) -> None:
        """Wipes every secret in memory, and calls `on_seal` for those held elsewhere."""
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
        self.on_seal()

    def _open(self, secret: bytes) -> None:
        if not self._maker.stores:
            self._envelope_key = HybridPrivateKey.generate()
            return
        stored = self._path.read_bytes() if self._path.exists() else None
        seal = self._maker.make(stored, secret)
        try:
            content = self._read(seal, stored)
            self._roots = {(h.epoch, h.commitment): RootSecret(h.root) for h in content.roots}
            envelope_key = HybridPrivateKey.from_bytes(content.share_key)
            if stored is None:
                self._write(seal, envelope_key)
        except BaseException:
            seal.wipe()
            raise
        self._seal = seal
        # Set this last: it marks the store as open, and the event loop may then write the file. This may be a
        # thread.
        self._envelope_key = envelope_key

    def _read(self, seal: Seal, stored: bytes | None) -> _Content:
        if stored is None:
            return _Content(HybridPrivateKey.generate().to_bytes(), [])
        try:
            return msgspec.msgpack.decode(seal.open(stored), type=_Content)
        except msgspec.MsgspecError as error:
            raise SealError(
                f"the content has an unknown format ({error}); use the release that wrote it"
            ) from error

    def _save(self) -> None:
        if self._seal is not None:
            self._write(self._seal, self.envelope_key)

    def _write(self, seal: Seal, envelope_key: HybridPrivateKey) -> None:
        content = _Content(
            share_key=envelope_key.to_bytes(),
            roots=[_HeldRoot(e, c, bytes(root.reveal())) for (e, c), root in self._roots.items()],
        )
        try:
            sealed = seal.seal(msgspec.msgpack.encode(content))
        except SealError as error:
            # A root must not be confirmed unless it is durable.
            raise RootStoreError(f"{self._path}: {error}") from error
        replace_durably(self._path, sealed)

    def _refusal(self) -> QkmsError:
        return QkmsError(
            "SEALED",
            f"node {self._node_id} is sealed: {self.reason}; ask another node, or unseal it (qkms unseal)",
            retry_after_s=1.0,
            node=self._node_id,
        )
