"""Seals, recovery and backups."""

# Generated from aio/roots.py by `make sync-client`: edit that file.
import io
from collections.abc import Callable, Sequence
from typing import BinaryIO, cast

from qkms.fs.blocking import write_all
from qkms_client.flows import roots as flows
from qkms_client.sync.runner import Runner
from qkms_client.sync.stream import Stream
from qkms_client.transport.client_state import new_request_id
from qkms_client.types import SealStatus
from qkms_client.types.arguments import Octets
from qkms_client.types.roots import RecoveryInfo, RecoveryShares


class RootCalls(Runner):
    """Seals, recovery and backups. `node`: the id of a member."""

    def seal(self, node: str, *, even_if_last: bool = False, timeout: float | None = None) -> SealStatus:
        """Wipes all roots and keys from a node's memory until it is unsealed. Raises LastHolder."""
        return self._run(flows.seal(self._rules, self._require_node(node), even_if_last, timeout))

    def unseal(self, node: str, secret: bytes = b"", *, timeout: float | None = None) -> SealStatus:
        """Unseals a node's root store with its passphrase or PIN. Raises UnsealRejected, SealUnusable.

        The secret is sent only once, because a token locks after a few wrong PINs. Without a response within
        `timeout` or 45 seconds, this raises OutcomeUnknown.
        """
        return self._run(flows.unseal(self._rules, self._require_node(node), secret, timeout))

    def get_recovery(self, node: str | None = None, *, timeout: float | None = None) -> RecoveryInfo:
        """Returns the cluster's recovery key and the root epochs that it can recover."""
        return self._run(flows.get_recovery(self._rules, self._check_node(node), timeout))

    def init_recovery(
        self,
        shares: int,
        threshold: int,
        *,
        replace: str | None = None,
        node: str | None = None,
        progress: Callable[[str], object] | None = None,
        timeout: float | None = None,
    ) -> RecoveryShares:
        """Creates a recovery key. Only the result contains its shares. `replace`: the id of the current recovery
        set. `node` gets the recovery secret, and should be in your site; by default, it is the profile's first.

        With QKD, this may first remove the current set and wait for a new root, for `timeout` or 60 seconds.
        `progress` gets each reason to wait. If no root comes, the result has a `warning`. After an error, the
        cluster may have no recovery key: repeat the call.

        After OutcomeUnknown, the shares are lost: get the current recovery set and replace it. Raises
        RecoveryConflict, OutcomeUnknown, and ValueError unless 2 <= threshold <= shares <= 255.
        """
        new = flows.NewRecovery(
            self._rules, shares, threshold, replace or "", self._check_node(node), progress, timeout
        )
        return self._run(new.create(new_request_id(None)))

    def open_recovery(self, node: str, shares: Sequence[str], *, timeout: float | None = None) -> tuple[int, ...]:
        """Recovers the roots with recovery shares and sends them to a node.

        Returns the epochs that the node then holds. Raises RecoveryFailed, Sealed.
        """
        return self._run(flows.open_recovery(self._rules, self._require_node(node), shares, timeout))

    def verify_recovery(
        self, shares: Sequence[str], *, node: str | None = None, timeout: float | None = None
    ) -> tuple[int, ...]:
        """Returns the epochs that the recovery shares would recover. Changes nothing. Raises RecoveryFailed."""
        return self._run(flows.verify_recovery(self._rules, self._check_node(node), shares, timeout))

    def save_backup(
        self,
        write: Callable[[bytes], object],
        *,
        passphrase: Octets | None = None,
        argon2_memory_kib: int | None = None,
        node: str | None = None,
        timeout: float | None = None,
        write_signature: Callable[[bytes], object] | None = None,
        allow_superseded: bool = False,
    ) -> int:
        """Passes a backup to `write` in pieces, and returns its size in bytes. The backup is encrypted to
        `passphrase`, else to the recovery key. Then `write_signature` gets the content of the signature file for
        `qkms backup check`, if the node has signed the backup. `timeout` limits the wait for each piece, not the
        whole backup; without it, only a lost connection ends the wait.

        With QKD, a secret from the passphrase goes to `node` alone, which should be in your site; by default, it
        is the profile's first. A node whose cluster was given up refuses, unless you name it and set
        `allow_superseded`.

        The `write` method of a stream may be raw or non-blocking; any other function must take the whole piece.
        If this raises, the data written so far is not a usable backup. Raises RecoveryFailed and other QkmsError.
        """
        node = self._check_node(node)
        source = flows.BackupStream(self._rules, node, passphrase, argon2_memory_kib, allow_superseded)
        stream = Stream()
        size = 0
        try:
            self._run(source.begin(timeout), stream)
            while (data := self._run(source.read(), stream)) is not None:
                if data:
                    self._write(write, data)
                size += len(data)
        finally:
            stream.cancel()
        if write_signature is not None and source.signature:
            self._write(write_signature, source.signature)
        return size

    def _write(self, write: Callable[[bytes], object], data: bytes) -> None:
        stream = getattr(write, "__self__", None)
        if stream is None or write != getattr(stream, "write", None):
            write(data)
        elif isinstance(stream, io.RawIOBase | io.BufferedWriter | io.BufferedRWPair):
            self._compute(write_all, cast(BinaryIO, stream), data)
        else:  # such as asyncio's StreamWriter, which no other thread may call
            write_all(stream, data)

    def _require_node(self, node: str) -> str:
        known = self._check_node(node)
        assert known is not None
        return known
