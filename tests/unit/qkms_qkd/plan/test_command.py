"""`qkms-kme plan`: routes, failures and stores of a planned network, its drawing, and its simulation."""

import io
import json
from pathlib import Path

import pytest

from kmes.command_line import run_command
from qkms_qkd.kme.config.network_loader import load_network
from qkms_qkd.kme.config.toml_files import SettingsError
from qkms_qkd.kme.faults import Faults
from qkms_qkd.kme.link.production import GivenProduction
from qkms_qkd.plan.blocks import compute_rate
from qkms_qkd.plan.devices import TwinField
from qkms_qkd.plan.file import parse_plan

EXAMPLE = Path(__file__).resolve().parents[4] / "examples" / "network" / "plan.toml"


def planned(capsys, *arguments):
    status = run_command(["plan", *map(str, arguments)])
    return status, capsys.readouterr()


@pytest.mark.slow
def test_the_example_says_who_depends_on_what(capsys, tmp_path):
    picture = tmp_path / "plan.svg"
    status, said = planned(capsys, EXAMPLE, "--json", "--plot", picture)
    report = json.loads(said.out)
    assert (status, report["works"]) == (0, True)
    encryptors = next(one for one in report["demands"] if one["purpose"] == "line encryptors")
    assert (encryptors["relays"], encryptors["needed_bps"]) == (["campus"], pytest.approx(4 * 0.1 * 256 / 60))
    without = {tuple(cut["sites"]): cut for cut in report["cuts"]}
    assert "satellite" in without["campus", "capital"]["rerouted"][0]["relays"]
    spent = next(one for one in report["links"] if one["sites"] == ["campus", "capital"])["needed_bps"]
    assert without["campus", "capital"]["stores_last_s"] == pytest.approx(1000 * 256 / spent)
    assert "harbour" in picture.read_text()
    assert "arXiv:2405.11990" in picture.read_text()


def test_a_demand_without_room_or_route_is_named(capsys, tmp_path):
    text = EXAMPLE.read_text()
    scarce = tmp_path / "scarce.toml"
    scarce.write_text(text.replace("keys_per_minute = 0.1", "keys_per_minute = 100.0"))
    status, said = planned(capsys, scarce)
    assert (status, "NOT ENOUGH" in said.out) == (1, True)
    apart = tmp_path / "apart.toml"
    apart.write_text(text.replace('"twin-field"', '"bb84"').replace("hours_per_day = 0.1", "hours_per_day = 1e-9"))
    status, said = planned(capsys, apart)
    assert (status, "no key" in said.out) == (1, True)


def test_a_demand_that_loses_its_only_route_is_lost(capsys, tmp_path):
    scarce = tmp_path / "scarce.toml"
    scarce.write_text(
        '[[sites]]\nid = "a"\n[[sites]]\nid = "b"\n[[links]]\nsites = ["a", "b"]\nkm = 10.0\n'
        '[[consumers]]\nname = "greedy"\nsites = ["a", "b"]\nkeys_per_minute = 1e8\n'
    )
    status, said = planned(capsys, scarce, "--json")
    [cut] = json.loads(said.out)["cuts"]
    assert (status, len(cut["lost"]), cut["rerouted"]) == (1, 1, [])


@pytest.mark.parametrize(
    ("old", "new", "field"),
    [
        ('device = "twin-field"', 'device = "teleporter"', "links[3].device"),
        ("km = 61.0", "km = -1", "links[1].km"),
        ("km = 61.0", "km = 61.0\nrepeaters = 1", "links[1].repeaters"),
        ('device = "twin-field"', 'device = "repeater"\nrepeaters = 2', "links[3].repeaters"),
        ('sites = ["campus", "backup"]', 'sites = ["campus", "nowhere"]', "links[1].sites"),
        ("detector_efficiency = 0.5", "detector_efficiency = 5", "devices.telescope.detector_efficiency"),
        ("km = 61.0", "km = 61.0\nlenght = 1", "links[1].lenght"),
        ("margin_db = 5.0", "margin_db = -1", "links[2].margin_db"),
        ("1.0e8", "1e8\nblock_s = 0", "devices.telescope.block_s"),
        ("1.0e8", "1e8\nblock_s = nan", "devices.telescope.block_s"),
        ("max_db = 24", "max_db = 24\nblock_s = 60", "devices[...].block_s"),
        ("max_db = 24", "max_db = 24\nqber = 3", "devices.product.qber"),
        ("max_db = 24", "max_db = 15", "devices.product.rates[1].db"),
        ("bps = 15_000", "bps = 0", "devices.product.rates[1].bps"),
        ("bps = 200_000", "bps = 200", "devices.product.rates"),
        ("db = 20,", "db = 10,", "devices.product.rates"),
        ("{ db = 10, bps = 200_000 }, { db = 20, bps = 15_000 }", "", "devices.product.rates"),
    ],
)
def test_a_wrong_field_is_named(old, new, field):
    text = EXAMPLE.read_text()
    assert old in text
    with pytest.raises(SettingsError) as refused:
        parse_plan(text.replace(old, new, 1).encode())
    assert refused.value.field == field


@pytest.mark.parametrize(
    ("old", "new", "field", "hint"),
    [
        ("db = 9.8", "db = 0.23", "links[0].db", "write db = 9.66"),
        ("km = 42.0", "km = 42000", "links[0].km", "write km = 42"),
        ("km = 61.0", 'km = 61000\ndevice = "repeater"\nrepeaters = 1', "links[1].km", "write km = 61"),
        ("km = 900.0", "km = 900\ndb = 8", "links[4].db", "about 27 dB"),
        ("1.0e8", "100", "devices.telescope.pulse_rate_hz", "hertz"),
        ("1.0e8", "1e8\nreconciliation = 0.95", "devices.telescope.reconciliation", "1.16"),
        ("aperture_m = 1.0", "aperture_m = 30", "devices.telescope.beam.aperture_m", "metres"),
        ("max_db = 24", "max_db = 120", "devices.product.max_db", "not a distance"),
    ],
)
def test_wrong_unit_gets_a_warning(capsys, monkeypatch, old, new, field, hint):
    text = EXAMPLE.read_text().replace(old, new, 1)
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(text.encode())))
    _, printed = planned(capsys, "-", "--json")
    assert json.loads(printed.out)["links"]
    [warning] = printed.err.splitlines()
    assert warning.startswith(f"qkms-kme: stdin: warning: {field}: ")
    assert hint in warning


def test_plot_on_stdout_moves_the_report_to_stderr(capsys):
    _, printed = planned(capsys, EXAMPLE, "--plot", "-")
    assert printed.out.startswith("<?xml")
    assert printed.out.endswith("</svg>\n")
    assert "harbour" in printed.err


def test_simulated_kmes_have_the_planned_rates(tmp_path):
    sites = "".join(
        f'[[sites]]\nid = "{name}"\nlisten = "127.0.0.1:{port}"\nlink_listen = "127.0.0.1:{port + 100}"\n'
        for port, name in enumerate(("harbour", "campus", "capital"), 9_301)
    )
    head = 'data_dir = "{site}"\nplan = "plan.toml"\n[tls]\nca = "a"\ncertificate = "b"\nprivate_key = "c"\n'
    path = tmp_path / "network.toml"
    path.write_text(head + sites)
    (tmp_path / "plan.toml").write_text(EXAMPLE.read_text().replace("db = 9.8", "db = 0.23"))
    warnings = []
    [link] = load_network(path.read_bytes(), tmp_path, warnings.append).settings("capital").links
    assert ["links[0].db" in warning for warning in warnings] == [True]
    assert (link.peer, link.model) == ("campus", "given")
    assert link.secret_bps == compute_rate(TwinField(), 290, 58 + 3)
    made = GivenProduction(link.length_km, 1.0, 0.11, since_s=0.0, secret_bps=link.secret_bps, qber=link.qber)
    assert made.take(256, 20_000, 3_600.0) == int(link.secret_bps * 3_600 / 256)
    made.set_faults(Faults(intercept_resend=0.5), 3_600.0)
    assert made.take(256, 10_000, 7_200.0) == 0
