"""The benchmark of many keys, run with few keys on real nodes; and its concurrent encrypts."""

import asyncio
from pathlib import Path
from typing import cast

import pytest
from rich.console import Console
from rich.progress import Progress

from basics.processes import at_work_on
from qkms_chaos.bench.records import keys
from qkms_chaos.bench.records.frames import measure_frames
from qkms_chaos.bench.records.keys import KeysResult, _Phases, bench_keys
from qkms_client import AsyncClient


class _Blocked:
    """Replaces a client; its only encrypt is answered after the phase has ended."""

    def __init__(self) -> None:
        self.answer = asyncio.Event()

    async def encrypt(self, *_: object) -> None:
        await self.answer.wait()


def test_an_encrypt_in_progress_at_the_end_of_a_phase_is_counted() -> None:
    async def run() -> KeysResult:
        result = KeysResult(1)
        prober = _Blocked()
        async with _Phases(cast(AsyncClient, prober), result)("listing"):
            asyncio.get_running_loop().call_later(0.01, prober.answer.set)
        return result

    (phase,) = asyncio.run(run()).phases
    assert phase.encrypts.count == 1
    assert phase.encrypts.max_ms > 9, "with all of its time"


@pytest.mark.cluster
@pytest.mark.soak(reason="it runs a whole benchmark, and checks no behaviour of the product")
def test_measures_every_phase_and_leaves_nothing_behind(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(keys, "IDLE_S", 0.1)
    monkeypatch.setattr(keys, "PAGE", 10)
    monkeypatch.setattr(keys, "ROTATIONS", 5)
    with Progress(console=Console(quiet=True)) as progress:
        result = bench_keys(tmp_path / "cluster", 25, progress)
    counts = [phase.calls.count if phase.calls else 0 for phase in result.phases]
    assert counts == [0, 0, 2, 1, 5, 5, 0]
    assert all(phase.encrypts.count > 0 for phase in result.phases)
    assert min(result.mutations_per_s, result.rewrapped_per_s, result.start_s) > 0
    assert at_work_on(tmp_path) == []
    assert 0 < result.buffered_bytes < 64 * 2**20


def test_the_frame_of_a_rotation_does_not_grow_with_the_ledger() -> None:
    with Progress(console=Console(quiet=True)) as progress:
        few, many = (measure_frames(count, progress).size for count in (10, 1_000))
    assert 500 < many < 1.05 * few < 4_000
