"""The verdict of `bench-services --check`."""

import pytest
from click.testing import CliRunner

from qkms_chaos.bench.fleet import command
from qkms_chaos.bench.fleet.run import Recovery, ServicesResult

WELL = {"restart": Recovery(25.0, 20.0, 0.0, {})}
UNWELL = {"restart": Recovery(None, None, 0.4, {})}


@pytest.mark.parametrize(
    ("fields", "status", "verdict"),
    [
        ({"recoveries": WELL}, 0, "restart: well after 25 s"),
        ({"recoveries": UNWELL}, 1, "restart: not well after 120 s; 40% fail"),
        ({"skipped": ["restart"]}, 1, "restart: skipped"),
        (
            {"recoveries": WELL, "is_trusted": False, "lag_s": 2.0},
            1,
            "restart: well after 25 s; not trusted, because the services lagged by 2.0 s",
        ),
    ],
)
def test_only_a_trusted_recovery_passes(monkeypatch, fields, status, verdict):
    monkeypatch.setattr(command, "bench_services", lambda *_: ServicesResult(200, 1.0, "Client", {}, **fields))
    monkeypatch.setattr(command.signal, "signal", lambda *_: None)
    done = CliRunner().invoke(command.bench_services_command, ["--core-share=1", "--check"])
    assert (done.exit_code, done.output.splitlines()[-1]) == (status, f"200 services; {verdict}")
    assert CliRunner().invoke(command.bench_services_command, ["--core-share=1"]).exit_code == 0
