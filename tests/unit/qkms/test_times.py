"""A time that is shown names its zone, and means the same when it is pasted into an option."""

import time
from datetime import UTC, datetime

import click
import pytest
from click.testing import CliRunner

from qkms.cli.times import TimeType, format_time
from qkms_client.cli.printing.output import table

NOON = datetime(2026, 1, 31, 12, tzinfo=UTC)


@click.command()
@click.option("--at", type=TimeType())
def show(at):
    click.echo(at.isoformat())


@pytest.fixture(params=["UTC0", "EST5", "CET-1"])
def zone(request):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", request.param)
        time.tzset()
        yield request.param
    time.tzset()


def run(text):
    return CliRunner().invoke(show, ["--at", text])


def test_a_time_with_a_zone_means_the_same_everywhere(zone):
    for text in (
        format_time(NOON.astimezone()),
        "2026-01-31 12:00 UTC",
        "2026-01-31 07:00-05:00",
        NOON.isoformat(),
    ):
        done = run(text)
        assert (done.stdout.strip(), done.stderr) == (NOON.isoformat(), "")


def test_a_time_without_a_zone_is_utc_with_a_warning_elsewhere(zone):
    done = run("2026-01-31 12:00:00")
    assert done.stdout.strip() == NOON.isoformat()
    assert ("--at has no zone" in done.stderr) is (zone != "UTC0")
    assert ("2026-01-31T12:00:00-05:00" in done.stderr) is (zone == "EST5")


def test_a_time_in_the_future_is_warned_of():
    assert "--at is in the future" in run("9999-12-31T23:59:59Z").stderr


@pytest.mark.parametrize("text", ["", "UTC", "2026-01-31 12:00 EST", "2026-01-31 12:00+01:00 UTC"])
def test_an_unclear_time_is_refused(text):
    assert run(text).exit_code == 2


@pytest.mark.parametrize(("is_terminal", "cell"), [(True, "12:00:00 UTC"), (False, "12:00:00")])
def test_tables_name_the_zone_except_for_scripts(monkeypatch, is_terminal, cell):
    monkeypatch.setattr("qkms.cli.tables.is_terminal", lambda: is_terminal)
    assert table(["time"], [[NOON]]).endswith(f"2026-01-31 {cell}")
