"""`qkms-kme serve --network` and `map` with a topology file."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from basics.sample_files import NETWORK_TOML
from qkd_rigs.topologies import RELAYED, edit_example
from qkms_qkd.kme.__main__ import main
from qkms_qkd.topology import SettingsError, parse_topology
from qkms_qkd.topology.simulator import load_kmes


@pytest.fixture
def load(tmp_path):
    def load(edits=None, names=()):
        topology = parse_topology(edit_example("chain", edits))
        for kme in topology.kmes:
            (tmp_path / kme.id).mkdir(exist_ok=True)
            (tmp_path / kme.id / "kme.pem").touch()
        return {settings.kme.id: settings for settings in load_kmes(topology, names, tmp_path)}

    return load


def test_node_with_two_kmes_is_at_the_far_end_of_each_link(load):
    assert {name: settings.kme_of("middle-1") for name, settings in load().items()} == {
        "kme-west": "kme-middle-w",
        "kme-middle-w": "kme-middle-w",
        "kme-middle-e": "kme-middle-e",
        "kme-east": "kme-middle-e",
    }


def test_kmes_relay_only_on_declared_routes(load):
    assert [settings.network for settings in load().values()] == [None] * 4
    assert load(RELAYED)["kme-west"].network.links == [("kme-middle-w", "kme-east")]


def test_url_is_the_listener_of_its_protocol(load):
    kmes = load({"kmes.0.protocol": "skip", "kmes.1.url": "https://[::1]:7000"})
    assert (kmes["kme-west"].skip.listen, kmes["kme-west"].kme.listen) == ("127.0.0.1:9301", "127.0.0.1:9501")
    assert kmes["kme-west"].links[0].peer_address == kmes["kme-middle-w"].kme.link_listen == "[::1]:7100"


def test_kmes_are_chosen_by_name_or_site(load):
    assert list(load(names=["middle", "kme-east"])) == ["kme-middle-w", "kme-middle-e", "kme-east"]
    with pytest.raises(SettingsError, match="--site: 'moon' is not among"):
        load(names=["moon"])


@pytest.mark.parametrize("edits", [{"kmes.0.ca": "vendor.pem"}, {"nodes.0.sae_id": "SAE_17"}])
def test_kme_that_nodes_could_not_use_is_not_simulated(load, edits):
    with pytest.raises(SettingsError, match="KME kme-west: cannot be simulated"):
        load(edits)
    assert list(load(edits, ["east"])) == ["kme-east"]


@pytest.mark.parametrize(
    ("text", "options", "message"),
    [(edit_example("chain"), [], "run qkms-node init"), (NETWORK_TOML.encode(), ["--dir=x"], "--dir needs")],
    ids=["before init", "network file"],
)
def test_serve_explains_its_folder(text, options, message, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("qkms_qkd.kme.command._log_as_json", lambda: None)
    Path("file.toml").write_bytes(text)
    done = CliRunner().invoke(main, ["serve", "--network=file.toml", *options])
    assert done.exit_code == 2
    assert message in done.stderr


def test_map_shows_fibres_and_declared_routes():
    shown = json.loads(CliRunner().invoke(main, ["map", "--json", "-"], edit_example("chain", RELAYED)).stdout)
    assert shown["sites"] == {"kme-west": ["west-1", "middle-1"], "kme-middle-w": [], "kme-east": ["east-1"]}
    assert [link["length_km"] for link in shown["links"]] == [40, 55]
    assert shown["routes"][2]["routes"] == [["kme-west", "kme-middle-w", "kme-east"]]
