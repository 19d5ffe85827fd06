"""Mode `pkcs11`: seals with an AES-256 key that never leaves a token (PKCS #11 v2.40).

    k      = 32 fresh random bytes for each write
    sealed = 0x03 || IV (12) || AES-256-GCM by the token(IV, k, AAD = LP(label, cluster, node)) (48) ||
             a node's own seal (`keys.local`) under k

Uses envelope encryption, because tokens are slow and limit the size of their input. A call into a token's library
cannot be interrupted, so the library runs in a worker process (`token_session`), which sees only the PIN and `k`.
Needs the extra `pkcs11` of qkms-node.
"""

import os
import secrets
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from qkms.crypto import labels
from qkms_node.keys.local import LocalSealRejected, seal_local, unseal_local
from qkms_node.keys.secret import LocalSealKey
from qkms_node.service.root_store.seals import token_session
from qkms_node.service.root_store.seals.seal import SealError
from qkms_node.service.work.process import Worker

FORMAT = b"\x03"
TIMEOUT_S = 20.0
POLL_S = 0.05
_KEY_END = 1 + token_session.WRAPPED_BYTES


class TokenSeal:
    """A logged-in session with the token. `may_create_key`: set if there is no store yet. Raises SealError.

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
        may_create_key: bool,
        abandoned: threading.Event | None = None,
    ) -> None:
        self._cluster_id = cluster_id
        self._node_id = node_id
        self._where = token_session.describe(module, token_label)
        self._abandoned = abandoned or threading.Event()
        self._wiped = False
        self._lock = threading.Lock()
        self._overdue = False
        aad = labels.lp(labels.HSM_SEAL, cluster_id, node_id)
        try:
            self._worker = Worker(os.environ)  # libraries find their configuration through variables
        except (OSError, EOFError) as error:
            raise SealError(f"cannot start a process for {self._where}: {type(error).__name__}") from None
        try:
            self._call(token_session.log_in, module, token_label, key_label, pin, aad, may_create_key)
        except BaseException:
            self.wipe()
            raise

    def seal(self, payload: bytes) -> bytes:
        """See Seal.seal."""
        with LocalSealKey(secrets.token_bytes(token_session.KEY_BYTES)) as key:
            wrapped: bytes = self._call(token_session.wrap, key)
            nonce = secrets.token_bytes(24)
            sealed = seal_local(key, payload, cluster_id=self._cluster_id, node_id=self._node_id, nonce=nonce)
        return FORMAT + wrapped + sealed

    def open(self, data: bytes) -> bytes:
        """See Seal.open."""
        if data[:1] != FORMAT or len(data) < _KEY_END:
            raise SealError("the root store was not sealed in mode pkcs11; restore the previous [seal] mode")
        try:
            with self._call(token_session.unwrap, data[1:_KEY_END]) as key:
                return unseal_local(key, data[_KEY_END:], cluster_id=self._cluster_id, node_id=self._node_id)
        except LocalSealRejected as error:
            raise token_session.rejection(self._where, error) from error

    def wipe(self) -> None:
        """Ends the session without waiting for the token, which then requires the PIN again."""
        self._wiped = True
        threading.Thread(target=self._close, name="qkms-reaper", daemon=True).start()

    def _close(self) -> None:
        with self._lock:
            self._worker.close()

    def _call(self, function: Callable[..., Any], *args: object) -> Any:
        with self._lock:
            try:
                # After a timeout the session is kept, because the PIN is not, and the token may recover.
                if self._overdue:
                    self._wait(0.0)
                    self._worker.receive()
                self._worker.send(function, args)
                self._overdue = True
                self._wait(TIMEOUT_S)
                value, error = self._worker.receive()
                self._overdue = False
            except (OSError, EOFError):
                raise SealError(
                    f"the library of {self._where} has crashed; seal and unseal this node, or restart it"
                ) from None
        if error is not None:
            raise error
        return value

    def _wait(self, timeout_s: float) -> None:
        deadline = time.monotonic() + timeout_s
        while not (self._wiped or self._abandoned.is_set()):
            if self._worker.responded(min(POLL_S, timeout_s)):
                return
            if time.monotonic() >= deadline:
                raise SealError(
                    f"{self._where} has not responded for {TIMEOUT_S:g} s; check the token and its connection"
                )
        raise SealError(f"the session with {self._where} was closed")
