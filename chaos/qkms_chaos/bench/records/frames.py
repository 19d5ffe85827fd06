"""Measures what the continuous backup of one rotation costs, on a ledger in this process."""

import secrets
import statistics
import time
import uuid
from dataclasses import dataclass

from rich.progress import Progress

from qkms.crypto.segment import FrameCipher
from qkms_node.keys.grade import Grade
from qkms_node.keys.hierarchy.salt import CHECK_BYTES
from qkms_node.keys.hierarchy.version import NONCE_BYTES, TAG_BYTES
from qkms_node.keys.secret import SECRET_BYTES
from qkms_node.ledger import commands as c
from qkms_node.ledger.apply import apply
from qkms_node.ledger.backups.frames import begin_frame, cut_frame
from qkms_node.ledger.members.cluster_version import SUPPORTED
from qkms_node.ledger.state import State
from qkms_node.service.backups.buffer import CHANGES_BYTES
from qkms_node.service.ledger.proposer import make_request

SAMPLES = 500
_PRINCIPAL = "spiffe://example/service/payments"


@dataclass(frozen=True)
class FrameCost:
    """Medians for a frame with one rotation: its size in a segment, and the time to cut and encrypt it."""

    size: float
    ms: float


def measure_frames(keys: int, progress: Progress) -> FrameCost:
    """Fills a ledger with keys, and rotates some of them."""
    state = State()
    for command in (
        c.RaiseVersion(SUPPORTED),
        c.StageRoot(1, 0, Grade.PQC, "node-1", b"commitment", (), ("node-1",), {}),
        c.ConfirmRoot(1, "node-1", b"commitment"),
        c.ActivateRoot(1),
    ):
        _apply(state, command)
    names = [f"key-{number:07d}" for number in range(keys)]
    for name in progress.track(names, description="filling a ledger"):
        _apply(state, c.CreateKey(_make_request(), name, "AES_256_GCM", 0, 30_000, {}, _make_version(1)))
    begin_frame(state, CHANGES_BYTES)
    cipher = FrameCipher(secrets.token_bytes(32), secrets.token_bytes(32), b"")
    sizes = []
    times = []
    for name in names[:SAMPLES]:
        _rotate(state, name)
        begun = time.perf_counter()
        frame = cut_frame(state)
        assert frame is not None
        sizes.append(len(cipher.encrypt(frame.content, frame.start, frame.end, 0, state.revision, keys)))
        times.append(time.perf_counter() - begun)
    return FrameCost(statistics.median(sizes), statistics.median(times) * 1000)


def _rotate(state: State, name: str) -> None:
    primary = state.keys[name].primary
    _apply(state, c.RotateKey(_make_request(), name, primary, _make_version(primary + 1)))


def _apply(state: State, command: c.AnyCommand) -> None:
    outcome = apply(state, command, time.time_ns() // 1_000_000)
    assert not outcome.code, outcome.message


def _make_request() -> c.Request:
    return make_request(str(uuid.uuid4()), _PRINCIPAL, "bench", b"")


def _make_version(number: int) -> c.NewVersion:
    wrapped = secrets.token_bytes(NONCE_BYTES + SECRET_BYTES + TAG_BYTES)
    return c.NewVersion(number, 1, wrapped, secrets.token_bytes(CHECK_BYTES))
