"""Mode `pkcs11`: seals with an AES-256 key that never leaves a token (PKCS #11 v2.40).

    k      = 32 fresh random bytes for each write
    sealed = 0x03 || IV (12) || AES-256-GCM by the token(IV, k, AAD = LP(label, cluster, node)) (48) ||
             a node's own seal (`keys.hierarchy.local`) under k

Uses envelope encryption, because tokens are slow and limit the size of their input. A call into a token's library
cannot be interrupted, so the library runs in a worker process (`token_session`), which sees only the PIN and `k`.
The file `roots.key-id` beside the store has the key's CKA_ID in hexadecimal. It is separate, so that earlier
releases can read the store, and optional. Needs the extra `pkcs11` of qkms-node.
"""

import os
import secrets
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from qkms.crypto import labels
from qkms.fs.atomic import replace_durably
from qkms_node.keys.hierarchy.local import LocalSealRejected, seal_local, unseal_local
from qkms_node.keys.secret import LocalSealKey
from qkms_node.service.root_store.seals import token_session
from qkms_node.service.root_store.seals.seal import PinUnanswered, SealError, SealRejected, SessionLost
from qkms_node.service.work.process import Worker

FORMAT = b"\x03"
KEY_ID_NAME = "roots.key-id"
TIMEOUT_S = 20.0
POLL_S = 0.05
_KEY_END = 1 + token_session.WRAPPED_BYTES


class TokenSeal:
    """A logged-in session with the token. `stored`: the store, if there is one; `folder`: its folder.

    Raises SealError.
    Calls block for up to TIMEOUT_S, or until another thread sets `abandoned` or calls `wipe`.
    """

    def __init__(
        self,
        module: Path,
        token_label: str,
        key_label: str,
        pin: bytes,
        cluster_id: str,
        node_id: str,
        *,
        stored: bytes | None,
        folder: Path | None = None,
        abandoned: threading.Event | None = None,
    ) -> None:
        self._cluster_id = cluster_id
        self._node_id = node_id
        self._where = token_session.describe(module, token_label)
        self._abandoned = abandoned or threading.Event()
        self._wiped = False
        self._lock = threading.Lock()
        self._overdue = False
        self._worker: Worker | None = None
        self._names = module, token_label, key_label
        self._sample = None if stored is None else _read_wrapped_key(stored)
        self._key_id = recorded = _read_key_id(folder)
        self.log_in(pin)
        if folder is not None and self._key_id != recorded:
            with suppress(OSError):  # the label finds the key too
                replace_durably(folder / KEY_ID_NAME, f"{self._key_id.hex()}\n".encode())

    def log_in(self, pin: bytes) -> None:
        """Replaces the session, and keeps the key. A failure changes nothing. Raises SealError.

        Takes a new process, because a library may not find a token again that was removed.
        """
        aad = labels.lp(labels.HSM_SEAL, self._cluster_id, self._node_id)
        try:
            worker = Worker(os.environ)  # libraries find their configuration through variables
        except (OSError, EOFError) as error:
            raise SealError(f"cannot start a process for {self._where}: {type(error).__name__}") from None
        unused: Worker | None = worker
        try:
            self._ask(worker, token_session.find_token, *self._names, aad)
            self._ask(worker, token_session.log_in, pin, silence=PinUnanswered)
            value = self._ask(worker, token_session.choose_key, self._sample, self._key_id)
            with self._lock:
                self._require_open()
                unused = self._worker
                self._worker = worker
                self._overdue = False
                self._sample, self._key_id = value
        finally:
            if unused is not None:
                threading.Thread(target=unused.close, name="qkms-reaper", daemon=True).start()

    def _ask(
        self, worker: Worker, step: Callable[..., Any], *args: object, silence: type[SealError] = SealError
    ) -> Any:
        """Runs one step of a login in the worker process.

        If the worker crashes or does not answer, the outcome is unknown, and an error of the class `silence` is
        raised.
        """
        try:
            worker.send(step, args)
            self._wait(worker, silence)
            value, failure = worker.receive()
        except OSError, EOFError:
            raise silence(f"the library of {self._where} has crashed at the login; check the token") from None
        if failure is not None:
            raise failure
        return value

    def seal(self, payload: bytes) -> bytes:
        """See Seal.seal."""
        with LocalSealKey(secrets.token_bytes(token_session.KEY_BYTES)) as key:
            wrapped: bytes = self._call(token_session.wrap, key)
            nonce = secrets.token_bytes(24)
            sealed = seal_local(key, payload, cluster_id=self._cluster_id, node_id=self._node_id, nonce=nonce)
        return FORMAT + wrapped + sealed

    def open(self, data: bytes) -> bytes:
        """See Seal.open."""
        try:
            with self._call(token_session.unwrap, _read_wrapped_key(data)) as key:
                return unseal_local(key, data[_KEY_END:], cluster_id=self._cluster_id, node_id=self._node_id)
        except LocalSealRejected as error:
            raise token_session.rejection(self._where, error) from error

    def wipe(self) -> None:
        """Ends the session without waiting for the token, which then requires the PIN again."""
        self._wiped = True
        threading.Thread(target=self._close, name="qkms-reaper", daemon=True).start()

    def _close(self) -> None:
        with self._lock:
            if self._worker is not None:
                self._worker.close()

    def _call(self, function: Callable[..., Any], *args: object) -> Any:
        with self._lock:
            worker = self._worker
            assert worker is not None
            try:
                # After a timeout the session is kept until a login replaces it: the node may lack the PIN, and
                # the token may recover.
                if self._overdue:
                    self._require_open()
                    if not worker.responded(0.0):
                        raise SessionLost(self._describe_silence())
                    worker.receive()
                worker.send(function, args)
                self._overdue = True
                self._wait(worker)
                value, error = worker.receive()
                self._overdue = False
            except OSError, EOFError:
                raise SessionLost(f"the library of {self._where} has crashed") from None
        # Libraries disagree on the error code for a lost session. This session has worked before, so any failure
        # but a rejection counts as its loss.
        if isinstance(error, SealError) and not isinstance(error, SealRejected):
            raise SessionLost(str(error))
        if error is not None:
            raise error
        return value

    def _wait(self, worker: Worker, silence: type[SealError] = SealError) -> None:
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            self._require_open()
            if worker.responded(POLL_S):
                return
            if time.monotonic() >= deadline:
                raise silence(self._describe_silence())

    def _describe_silence(self) -> str:
        return f"{self._where} has not responded for {TIMEOUT_S:g} s; check the token and its connection"

    def _require_open(self) -> None:
        if self._wiped or self._abandoned.is_set():
            raise SealError(f"the session with {self._where} was closed")


def _read_wrapped_key(data: bytes) -> bytes:
    if data[:1] != FORMAT or len(data) < _KEY_END:
        raise SealError("the root store was not sealed in mode pkcs11; restore the previous [seal] mode")
    return data[1:_KEY_END]


def _read_key_id(folder: Path | None) -> bytes:
    try:
        return bytes.fromhex((folder / KEY_ID_NAME).read_text()) if folder else b""
    except OSError, ValueError:
        return b""
