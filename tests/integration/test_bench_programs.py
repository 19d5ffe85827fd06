"""The benchmark of short-lived clients, on a real node."""

import sys

import pytest

from qkms_chaos.bench.api import programs as api_programs
from qkms_chaos.bench.api.programs import Program, bench_programs, format_programs, measure_program
from qkms_chaos.bench.api.vault import installed
from qkms_chaos.bench.measure.load import CallsRefused

pytestmark = [pytest.mark.slow, pytest.mark.cluster]


def test_every_program_is_measured_next_to_its_peer(tmp_path, monkeypatch):
    monkeypatch.setattr(api_programs, "RUNS", 1)
    peer = installed()
    rows = bench_programs(tmp_path, peer, 1, print)
    assert [row.ratio is not None for row in rows.values()] == [True, bool(peer), bool(peer)]
    assert format_programs(rows).row_count == 3


def test_the_peak_is_that_of_the_program_and_not_of_the_benchmark():
    small, large = (
        measure_program(Program([sys.executable, "-c", f"b'x' * ({mib} << 20)"]), {}).peak_mib for mib in (0, 64)
    )
    assert small < 32 < 64 < large


def test_a_failed_program_is_not_counted():
    with pytest.raises(CallsRefused, match="no key"):
        measure_program(Program([sys.executable, "-c", "raise SystemExit('no key')"]), {})
