"""Seals, recovery and backups.

The recovery key exists in this process only during a call: when it is created and split, or when it is recovered
from shares to unwrap roots and pass them on, encrypted for one node each. The passphrase of a backup never leaves
this process. The secrets that derive from either go to one node only (`local_node`).
"""

import logging
import secrets
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from qkms.crypto.backup import derive_key_and_secret
from qkms.crypto.hybrid_encryption import decrypt_with, encrypt_to
from qkms.crypto.kem import HybridPublicKey
from qkms.crypto.passphrase import SALT_BYTES, Argon2Parameters
from qkms.crypto.recovery import (
    SECRET_BYTES,
    SET_ID_BYTES,
    SHARED_BYTES,
    RecoveryKey,
    RecoveryShare,
    handover,
    make_shares,
    root_purpose,
    share_text,
)
from qkms.errors import SealedRejected
from qkms.v1 import cluster_pb2 as pb
from qkms_client.backups.backup_file import join_share_texts
from qkms_client.codec import decode, mapping
from qkms_client.errors import (
    AnswerNotUnderstood,
    ApprovalRequired,
    EpochConflict,
    InvalidField,
    QkmsError,
    RecoveryConflict,
    RecoveryFailed,
    Sealed,
)
from qkms_client.flows.cluster.local_node import explain_no_failover, find_local_node, get_local_node
from qkms_client.flows.cluster.status import require_supported
from qkms_client.transport.calls import approval_wait
from qkms_client.transport.calls.call import SharedState, call, ensure_login, locate, race
from qkms_client.transport.calls.node_checks import open_stream
from qkms_client.transport.failures.outdated import is_cut_off
from qkms_client.transport.failures.retry import Verdict, verdict
from qkms_client.transport.failures.status import CertificateUnusable, NotSent
from qkms_client.transport.flow import Callback, Event, Flow, OpenStream, Pause, Receive, Send
from qkms_client.transport.methods import method_of
from qkms_client.types import SealStatus
from qkms_client.types.arguments import Octets
from qkms_client.types.roots import OldRecoverySets, RecoveryInfo, RecoveryShares

log = logging.getLogger(__name__)

_NO_RECOVERY_KEY = "the cluster has no recovery key: make one (qkms recovery init), or give a passphrase"
_UNCHANGED = "the recovery key is unchanged"
ROOT_WAIT_S = 60.0
"""How long a new recovery key waits for a root, unless the caller gives a time limit."""
POLL_S = 0.2

UNSEAL_S = 45.0
"""A node waits 20 s for a token's login, and as long for its key."""


def seal(shared: SharedState, node: str, even_if_last: bool, timeout: float | None) -> Flow[SealStatus]:
    """Seal at one node."""
    request = pb.SealRequest(even_if_last=even_if_last)
    response = yield from call(shared, request, pb.SealResponse, timeout=timeout, only=node)
    return decode.seal_status(response.seal)


def unseal(shared: SharedState, node: str, secret: bytes, timeout: float | None) -> Flow[SealStatus]:
    """Unseal at one node. A secret is sent once, because a token locks its user after a few wrong PINs."""
    once = (timeout or max(shared.timeout, UNSEAL_S)) if secret else 0.0
    response = yield from call(
        shared, pb.UnsealRequest(secret=secret), pb.UnsealResponse, timeout=timeout, only=node, once=once
    )
    return decode.seal_status(response.seal)


def get_recovery(
    shared: SharedState, node: str | None, timeout: float | None, *, with_old_sets: bool = False
) -> Flow[RecoveryInfo]:
    """GetRecovery, without the ciphertext."""
    response = yield from _fetch_current_recovery(shared, node, timeout)
    known = response.recovery
    epochs = tuple(root.epoch for root in response.roots)
    old_sets = None
    if with_old_sets and known.set_id:
        request = pb.GetRecoveryRequest(with_old_sets=True)
        asked = response.header.node_id
        found = yield from call(shared, request, pb.GetRecoveryResponse, timeout=timeout, only=asked)
        old_sets = mapping.record(OldRecoverySets, found.old_sets) if found.HasField("old_sets") else None
    create_time = mapping.time(known.create_time)
    return RecoveryInfo(known.set_id, known.threshold, known.share_count, create_time, epochs, old_sets)


@dataclass
class NewRecovery:
    """Creates a recovery key, and gives the cluster its public half and its secret.

    Attributes:
        replace: The set that it replaces, or empty.
        progress: Gets each new reason to wait.
        keep: Gets the shares before they take effect.
    """

    shared: SharedState
    shares: int
    threshold: int
    replace: str
    node: str | None
    progress: Callable[[str], object] | None
    timeout: float | None
    keep: Callable[[RecoveryShares], object] | None = None
    _has_begun: bool = field(default=False, init=False)
    _deadline: float = field(default=0.0, init=False)
    _approving: str | None = field(default=None, init=False)
    """The node that has asked for an approval, which covers the later calls only there."""

    def create(self, request_id: str) -> Flow[RecoveryShares]:
        """Creates the recovery key, and returns its shares.

        Raises ValueError for impossible numbers of shares, before it changes anything.
        """
        try:
            return (yield from self._create(request_id))
        except QkmsError as error:
            if error.metadata.get("witness") == "true":
                refusal = InvalidField(f"node: {error.endpoint} is a witness and holds no keys; {_UNCHANGED}")
                refusal.advice = "name a node in your site that holds keys with --node"
                raise refusal from error
            elif self.node and isinstance(error, NotSent) and not isinstance(error, CertificateUnusable):
                error.advice = (
                    f"only {self.node} was asked, because a secret must not leave your site, and {_UNCHANGED}; "
                    "name a running node in your site that holds keys with --node"
                )
            raise

    def _create(self, request_id: str) -> Flow[RecoveryShares]:
        key, made = self._make_shares()
        local = None if self.node else (yield from find_local_node(self.shared, self.timeout))
        self.node = self.node or local
        self._start_clock((yield Pause(0)).time)
        with explain_no_failover(local):
            # A node before 0.8.0 removes the current shares before the new ones work.
            yield from require_supported(self.shared, self.node, self._call_timeout)
            while True:
                ready = yield from self._prepare(key)
                texts = tuple(share_text(share) for share in made)
                shares = RecoveryShares(key.set_id, self.threshold, texts, self.replace, ready.warning)
                if self.keep is not None:
                    yield Callback(partial(self.keep, shares))
                try:
                    yield from self._set(key, ready.secret_epoch, request_id)
                    return shares
                except EpochConflict:
                    if self.keep is not None or (yield Pause(POLL_S)).time >= self._deadline:
                        raise
                    key, made = self._make_shares()  # the log may have the secret under an exposed root

    def _make_shares(self) -> tuple[RecoveryKey, list[RecoveryShare]]:
        coefficients = secrets.token_bytes((self.threshold - 1) * SHARED_BYTES)
        value = secrets.token_bytes(SECRET_BYTES)
        set_id = secrets.token_bytes(SET_ID_BYTES)
        return make_shares(value, set_id, self.threshold, self.shares, coefficients)

    def _start_clock(self, now: float) -> None:
        self._deadline = now + (ROOT_WAIT_S if self.timeout is None else self.timeout)

    @property
    def _call_timeout(self) -> float | None:
        """The time limit of one call. Once a replacement has begun, it outlasts a restart of the node."""
        return ROOT_WAIT_S if self.timeout is None and self._has_begun else self.timeout

    def _describe(self, key: RecoveryKey) -> pb.RecoveryKey:
        public = pb.HybridPublicKey(mlkem=key.private.public.mlkem, x25519=key.private.public.x25519)
        return pb.RecoveryKey(
            set_id=key.set_id, threshold=self.threshold, share_count=self.shares, public_key=public
        )

    def _prepare(self, key: RecoveryKey) -> Flow[pb.PrepareRecoveryResponse]:
        """Polls PrepareRecovery until the cluster is ready, and returns the last response.

        At the deadline it stops waiting and goes on, because stolen shares must be replaceable while QKD fails.
        """
        request = pb.PrepareRecoveryRequest(expected_set_id=self.replace, recovery=self._describe(key))
        shown = ""
        while True:
            only = self.node or self._approving
            response = yield from self._watch(
                call(self.shared, request, pb.PrepareRecoveryResponse, timeout=self._call_timeout, only=only)
            )
            self._has_begun = bool(self.replace)
            reason = response.waiting
            if not reason or (yield Pause(0)).time >= self._deadline:
                return response
            if self.progress is not None and reason != shown:
                self.progress(shown := reason)
            yield Pause(POLL_S)

    def _watch(self, flow: Flow[pb.PrepareRecoveryResponse]) -> Flow[pb.PrepareRecoveryResponse]:
        """Runs the call, and notes which node asks for an approval."""
        step = next(flow)
        while True:
            event = yield step
            if isinstance(step, Send) and isinstance(event.error, ApprovalRequired):
                self._approving = step.endpoint
                self._start_clock(event.time + approval_wait.POLL_S)
            try:
                step = flow.send(event)
            except StopIteration as done:
                response: pb.PrepareRecoveryResponse = done.value
                return response

    def _set(self, key: RecoveryKey, secret_epoch: int, request_id: str) -> Flow[None]:
        request = pb.SetRecoveryRequest(
            request_id=request_id, expected_set_id=self.replace, recovery=self._describe(key)
        )
        if secret_epoch:
            request.secret = key.secret
            request.secret_epoch = secret_epoch
            self.node = self.node or get_local_node(self.shared)
        only = self.node or self._approving
        yield from call(self.shared, request, pb.SetRecoveryResponse, timeout=self._call_timeout, only=only)


def open_recovery(
    shared: SharedState, node: str, texts: Sequence[str], timeout: float | None
) -> Flow[tuple[int, ...]]:
    """Unwraps every root that the recovery key protects and passes it to one node. Returns the epochs that the
    node then has.
    """
    known = yield from _fetch_recovery(shared, node, timeout)
    key = _join_current_shares(known, texts)
    if not known.HasField("node_key"):
        raise Sealed(f"{node} is sealed; unseal it first, then run the recovery again")
    node_key = HybridPublicKey(known.node_key.mlkem, known.node_key.x25519)
    request = pb.OpenRecoveryRequest(set_id=key.set_id)
    for epoch, root in _unwrap_roots(known, key).items():
        sealed = encrypt_to(node_key, root, handover(known.cluster_id, key.set_id, epoch, known.header.node_id))
        request.roots.add(epoch=epoch, sealed=sealed)
    response = yield from call(shared, request, pb.OpenRecoveryResponse, timeout=timeout, only=node)
    return tuple(response.open_epochs)


def verify_recovery(
    shared: SharedState, node: str | None, texts: Sequence[str], timeout: float | None
) -> Flow[tuple[int, ...]]:
    """Returns the epochs that the shares would recover. Passes nothing on."""
    known = yield from _fetch_current_recovery(shared, node, timeout)
    return tuple(_unwrap_roots(known, _join_current_shares(known, texts)))


def _fetch_recovery(shared: SharedState, node: str | None, timeout: float | None) -> Flow[pb.GetRecoveryResponse]:
    return (yield from call(shared, pb.GetRecoveryRequest(), pb.GetRecoveryResponse, timeout=timeout, only=node))


def _fetch_current_recovery(
    shared: SharedState, node: str | None, timeout: float | None
) -> Flow[pb.GetRecoveryResponse]:
    """Prefers a node that has a quorum, because any other may not know of newer recovery shares.

    If there is none, it takes the newest ledger and warns: shares are needed most when there is no quorum.
    """
    newest = yield from _fetch_recovery(shared, node, timeout)
    if not is_cut_off(newest.header):
        return newest
    others = [name for name in shared.router.endpoints if name != newest.header.node_id] if node is None else []
    for other in others:
        with suppress(QkmsError):  # the warning below covers it
            response = yield from _fetch_recovery(shared, other, shared.attempt_timeout)
            if not is_cut_off(response.header):
                return response
            if response.header.revision > newest.header.revision:
                newest = response
    log.warning(
        "%s has no contact with a quorum, so it is unknown whether the recovery shares have been replaced; "
        "if other members work, ask one of them",
        newest.header.node_id,
    )
    return newest


def _join_current_shares(known: pb.GetRecoveryResponse, texts: Sequence[str]) -> RecoveryKey:
    key = join_share_texts(texts)
    current = known.recovery.set_id or "none"
    if key.set_id != current:
        raise RecoveryFailed(f"the shares are of set {key.set_id}, the cluster's current set is {current}")
    return key


def _unwrap_roots(known: pb.GetRecoveryResponse, key: RecoveryKey) -> dict[int, bytes]:
    try:
        return {root.epoch: _unwrap_root(root, known.cluster_id, key) for root in known.roots}
    except SealedRejected as error:
        raise RecoveryFailed(
            f"the shares are valid, but do not unwrap a root: the ledger of this node was altered ({error}); "
            "use another node, or restore a backup"
        ) from error


def _unwrap_root(root: pb.RecoverableRoot, cluster_id: str, key: RecoveryKey) -> bytes:
    """Unwraps a root, first with the recovery secret and then without it. Raises SealedRejected.

    A root is wrapped with the secret only if it has QKD, and only if the cluster has that secret.
    """
    purpose = root_purpose(cluster_id, key.set_id, root.epoch)
    with suppress(SealedRejected):
        return decrypt_with(key.private, root.sealed, purpose, key.secret)
    return decrypt_with(key.private, root.sealed, purpose)


@dataclass
class BackupStream:
    """A backup from a node: call `begin`, then `read` until it returns None."""

    shared: SharedState
    node: str | None
    passphrase: Octets | None = field(repr=False)
    argon2_memory_kib: int | None
    allow_superseded: bool = False
    ended: bool = False
    signature: bytes = b""
    _first: Event | None = field(default=None, repr=False)
    _timeout: float | None = None

    def begin(self, timeout: float | None) -> Flow[None]:
        """Opens the stream. Without a passphrase, the backup is encrypted to the recovery key. Raises
        RecoveryFailed. `timeout` limits the wait for each piece.
        """
        self._timeout = timeout
        if self.allow_superseded and self.node is None:
            raise InvalidField("allow_superseded: needs a node, because any other could respond; name the old one")
        if self.passphrase is not None:
            key = _passphrase_key(self.passphrase, self.argon2_memory_kib)
            local = None if self.node else (yield from find_local_node(self.shared, timeout))
            self.node = self.node or local
            with explain_no_failover(local):
                yield from self._open(pb.BackupRequest(passphrase=key))
            return
        try:
            yield from self._open(pb.BackupRequest(current_recovery_key=True))
        except RecoveryConflict:
            raise RecoveryFailed(_NO_RECOVERY_KEY) from None

    def _open(self, request: pb.BackupRequest) -> Flow[None]:
        """Opens the stream at the first node that sends data. Raises a refusal, or the error of the last node."""
        request.allow_superseded = self.allow_superseded
        yield from ensure_login(self.shared, self._timeout)
        if self.node is not None:
            self.node, _ = yield from locate(self.shared, self.node, 0.0, self.shared.attempt_timeout)
        else:
            yield from race(self.shared, 0.0, self.shared.attempt_timeout)
        left = 1 if self.node is not None else len(self.shared.router.list_candidates())
        method = method_of(request, pb.BackupResponse)
        failed = set[str]()
        wait = self.shared.begin_wait() if self.shared.begin_wait else None
        while True:
            now = (yield Pause(0)).time
            nodes = self.shared.list_candidates(method, now) if method.secret else ()
            local = [node for node in nodes if node not in failed]
            choice = self.shared.router.choose(now, mutation=False, only=self.node, among=local)
            step = OpenStream(choice.endpoint, method, request)
            opened = yield from open_stream(self.shared, step)
            if opened.error is None:
                opened = yield Receive(self._timeout)  # A sealed node or a witness refuses only now.
            if opened.error is None:
                self._first = opened
                return
            if wait is not None and wait.goes_on(opened.error, opened.time):
                self.node = choice.endpoint
                yield Pause(approval_wait.POLL_S)
                continue
            self.shared.failed(choice.endpoint, opened.time, opened.error, begun=now)
            failed.add(choice.endpoint)
            left -= 1
            if not left or verdict(opened.error) is Verdict.REFUSED:
                raise opened.error

    def read(self) -> Flow[bytes | None]:
        """Returns the next bytes of the file; None at its end. Raises if the stream breaks; the data is then no
        usable backup.
        """
        if self.ended:
            return None
        event = self._first or (yield Receive(self._timeout))
        self._first = None
        if event.error is not None:
            raise event.error
        if not isinstance(event.response, pb.BackupResponse):
            raise AnswerNotUnderstood("the response to Backup has the wrong message type")
        self.ended = event.response.last
        self.signature = event.response.signature
        return event.response.data


def _passphrase_key(passphrase: Octets, memory_kib: int | None) -> pb.PassphraseBackupKey:
    salt = secrets.token_bytes(SALT_BYTES)
    parameters = Argon2Parameters(salt) if memory_kib is None else Argon2Parameters(salt, memory_kib)
    private, secret = derive_key_and_secret(bytes(passphrase), parameters)
    public = private.public
    return pb.PassphraseBackupKey(
        derivation=pb.PassphraseKey(
            salt=salt, memory_kib=parameters.memory_kib, passes=parameters.passes, lanes=parameters.lanes
        ),
        public_key=pb.HybridPublicKey(mlkem=public.mlkem, x25519=public.x25519),
        secret=secret,
    )
