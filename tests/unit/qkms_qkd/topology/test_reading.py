"""A topology file is refused with the field that is wrong."""

import pytest
from click.testing import CliRunner

from basics.sample_files import NETWORK_TOML
from qkd_rigs.topologies import RELAYED, edit_example
from qkms_qkd.kme.__main__ import main
from qkms_qkd.topology import SettingsError, is_topology, parse_topology
from qkms_qkd.topology.examples import NAMES
from runbooks.documented_commands import ROOT

FIBRE = {"kmes": ["kme-west", "kme-middle-w"]}


def test_every_example_is_printed_and_valid():
    files = {path.stem: path.read_bytes() for path in (ROOT / "examples" / "topologies").iterdir()}
    assert {name: CliRunner().invoke(main, ["example", name]).stdout_bytes for name in NAMES} == files
    assert [parse_topology(text).cluster.id for text in files.values()] == list(files)


def test_other_files_are_no_topologies():
    others = (NETWORK_TOML.encode(), (ROOT / "examples/network/plan.toml").read_bytes(), b"[[nodes", b"\xff")
    assert not any(map(is_topology, others))
    for text, message in zip(others, ["qkms-kme example"] * 2 + ["is not TOML"] * 2, strict=True):
        with pytest.raises(SettingsError, match=message):
            parse_topology(text)
    assert is_topology(edit_example("chain", {"nodes": None}))


def test_kmes_may_share_a_vendors_port_or_run_on_their_nodes_machines():
    same = {f"kmes.{i}.url": "https://127.0.0.1" for i in range(2)}
    parse_topology(edit_example("one-link", same | {"kmes.0.ca": "ca.pem"}))
    parse_topology(edit_example("one-link", same | {"nodes.0.address": "[::2]", "nodes.2.address": "b.example"}))


@pytest.mark.parametrize(
    ("edits", "message"),
    [
        ({"nodes": []}, "nodes: must list 1 to 9"),
        ({"nodes.0.id": "../west"}, "nodes[0].id: must be 1 to 63"),
        ({"nodes.1.id": "west-1"}, "nodes[1].id: 'west-1' is listed twice"),
        ({"nodes.1.site": "moon"}, "nodes[1].site: 'moon' is not among the sites: west, middle, east"),
        ({"nodes.1.sae_id": "west-1"}, "nodes[1].sae_id: 'west-1' is the SAE id of an earlier node"),
        ({f"nodes.{i}.witness": True for i in range(3)}, "nodes: all are witnesses"),
        ({"nodes.0.witness": True, "cluster.preferred_site": "west"}, "cluster.preferred_site: 'west' is not"),
        ({"nodes.0.id": "kmes"}, "nodes[0].id: kmes is the name of"),
        ({"nodes.0.id": "kme-east"}, "nodes[0].id: kme-east is the name of a KME"),
        ({"nodes.0.witness": True, "nodes.0.sae_id": "a"}, "nodes[0].sae_id: has no effect"),
        *(({"nodes.1.address": host}, "nodes[1].address: '") for host in ("", "a b", "10.0.0.300", "a..b", "h:0")),
        ({"nodes.1.address": "[::]"}, "nodes[1].address: must be the address to which others connect"),
        ({"nodes.1.address": "127.0.0.1:9102"}, "nodes[1].address: west-1 and middle-1 would both use"),
        ({"kmes.0.url": "https://127.0.0.1:9201"}, "kmes[0].url: west-1 and kme-west would both use"),
        (
            {
                "kmes.0.url": "https://127.0.0.1:9206",
                "encryptors": [{"sites": ["west", "middle"], "saes": ["sae:west-*", "sae:middle-*"]}],
            },
            "kmes[0].url: west-1 and kme-west would both use",
        ),
        ({"kmes.0.url": "https://KME", "kmes.3.url": "https://kme:443"}, "kmes[3].url: kme-west and kme-east"),
        ({"kmes.0.url": "https://u:hunter2@h"}, "kmes[0].url: must be https://"),
        ({"kmes.0.url": "https://kmé.example"}, "kmes[0].url: 'kmé.example' is neither"),
        ({"kmes.0.sae_ids": {"east-1": "middle-1"}}, "kmes[0].sae_ids: 'middle-1' would be the SAE id of two"),
        ({"kmes.0.telemetry": [{"peers": ["east-1"]}]}, "kmes[0].telemetry: no section applies to middle-1"),
        ({"kmes.0.telemetry": [{"peers": "east-1"}]}, "kmes[0].telemetry[0].peers: must be a list"),
        ({"sites.0.at": [float("nan"), 0]}, "sites[0].at: must be two distances"),
        ({"cluster.sites": ["west"]}, "cluster.sites: is not a setting"),
        ({"cluster.trust_domain": "a/b"}, "cluster.trust_domain: must be"),
        ({"kmes.0.site": "moon"}, "kmes[0].site: 'moon' is not"),
        ({"kmes.0.url": "http://u:hunter2@h"}, "kmes[0].url: must be https://"),
        ({"kmes.0.certificate": "sae.pem"}, "kmes[0].certificate: certificate and private_key"),
        ({"kmes.0.sae_ids": {"west-1": "x"}}, "kmes[0].sae_ids: 'west-1' is not among the nodes of other sites"),
        ({"kmes.0.link_listen": "9401"}, "kmes[0].link_listen: must be host:port"),
        ({"links.0.kmes": ["kme-west", "east"]}, "links[0].kmes: 'east' is not among the KMEs"),
        ({"links.0.kmes": ["kme-middle-w", "kme-middle-e"]}, "links[0].kmes: both are in middle"),
        ({"links.1.kmes": ["kme-middle-e", "kme-west"]}, "links[1].kmes: kme-west already has a link"),
        ({"links.0.km": None}, "links[0].km: is required"),
        (
            RELAYED | {"links.0": RELAYED["links.+"], "links.2": FIBRE | {"km": -1}},
            "links[2].km: must be a distance",
        ),
        ({"links.1.device": "teleporter"}, "links[1].device: 'teleporter' is unknown"),
        ({"kmes.0.telemetry": [{"peers": ["bob"]}]}, "kmes[0].telemetry[0].peers: 'bob' is not among"),
        ({"links.0.relays": ["kme-west"]}, "links[0].relays: kme-west is on the route twice"),
        (RELAYED | {"links.1": None}, "links[1].relays: no link joins kme-east and kme-middle-w"),
        (RELAYED | {"links.2.db": 3}, "links[2].db: has no effect without km"),
    ],
)
def test_error_names_its_field(edits, message):
    with pytest.raises(SettingsError) as refusal:
        parse_topology(edit_example("chain", edits))
    assert str(refusal.value).startswith(message)
    assert "hunter2" not in str(refusal.value)
