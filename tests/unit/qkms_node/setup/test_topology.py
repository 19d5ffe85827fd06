"""`qkms-node init --topology` writes what the file describes, and `check` analyses it."""

import ssl
from pathlib import Path
from shlex import split

import pytest
from click.testing import CliRunner
from cryptography import x509

from kmes.vendor_pki import Vendor
from qkd_rigs.topologies import NO_NODE_IN_THE_MIDDLE, RELAYED, RELAYS_ALLOWED, edit_example
from qkms.pki.leaf import list_uris
from qkms_client.profile import load_profile
from qkms_node.assembly.links import link_source
from qkms_node.cli.main import main
from qkms_node.config.node import load
from runbooks.documented_commands import problem_of


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def init(name, edits=None, *options, file="topology.toml"):
    Path(file).write_bytes(edit_example(name, edits))
    return CliRunner().invoke(main, ["init", "--topology", file, *options])


def check(node, old="", new=""):
    path = Path(node, "node.toml")
    assert old in path.read_text()
    path.write_text(path.read_text().replace(old, new, 1))
    done = CliRunner().invoke(main, ["check", "--config", str(path)])
    assert done.exit_code == 0, done.output
    return done


def test_node_gets_every_kme_of_its_site_and_accepts_their_certificates():
    init("chain", {"cluster.preferred_site": "east", "cluster.trust_domain": "example.org"})
    config = load(Path("chain/middle-1/node.toml"))
    assert [member.site for member in config.cluster.members] == ["west", "middle", "east"]
    assert [(link.sites, link.kmes) for link in config.cluster.links] == [
        (("west", "middle"), ("kme-west", "kme-middle-w")),
        (("middle", "east"), ("kme-middle-e", "kme-east")),
    ]
    assert (config.cluster.preferred_site, config.root.policy) == ("east", "require_qkd")
    assert [kme.kme_id for kme in config.qkd.sources] == ["kme-middle-w", "kme-middle-e"]
    for kme in config.qkd.sources:
        certificate = x509.load_pem_x509_certificate(Path("chain/kmes", kme.kme_id, "kme.pem").read_bytes())
        assert list_uris(certificate) == [link_source(config.tls, config.qkd, kme).kme_identity]


def test_witness_gets_no_kme_and_no_ca_key():
    init("witness", {"nodes.0.witness": True, "nodes.2.witness": False, "nodes.2.site": "west"})
    config = load(Path("witness/west-1/node.toml"))
    assert (config.me.witness, config.qkd, config.ca) == (True, None, None)
    assert {path.parent.name for path in Path("witness").glob("*/ca.key")} == {"ca", "east-1", "cloud-1"}
    assert list(load_profile(Path("witness/operator/profile.toml")).endpoints) == ["east-1", "cloud-1"]
    assert (config.enrol, config.rpc.crypto_listen) == (None, None)


def test_signers_are_in_two_sites():
    init("one-link")
    assert {path.parent.name for path in Path("one-link").glob("*/ca.key")} == {"ca", "west-1", "east-1"}


def test_vendor_files_are_copied_for_each_node():
    authority = Vendor(Path("plans"))
    originals = [authority.ca.rename("plans/vendor.pem")]
    for node in ("west-2", "west-1"):
        pair = authority.issue(node)
        originals += [pair.certificate.rename(f"plans/{node}.pem"), pair.private_key.rename(f"plans/{node}.key")]
    vendor = {"ca": "vendor.pem", "certificate": "{node}.pem", "private_key": "{node}.key", "take_turns": False}
    edits = {f"kmes.0.{field}": value for field, value in vendor.items()}
    edits |= {"kmes.0.sae_ids": {"east-1": "bob"}, "nodes.2.sae_id": "SAE_3"}
    steps = init("one-link", edits, file="plans/topology.toml").stdout
    [kme] = load(Path("one-link/west-2/node.toml")).qkd.sources
    copies = (kme.ca, kme.certificate, kme.private_key)
    assert [path.read_text() for path in copies] == [path.read_text() for path in originals[:3]]
    assert {(path.parent.name, path.stat().st_mode & 0o77) for path in copies} == {("west-2", 0)}
    assert (kme.peer_ids, kme.take_turns) == ({"SAE_3": "bob"}, False)
    assert not Path("one-link/kmes/kme-west").exists()
    assert "qkms-kme serve" not in steps
    kme.ca.write_text("damaged")
    assert "qkd.ca: " in CliRunner().invoke(main, ["check", "--config=one-link/west-2/node.toml"]).stderr


def test_a_kme_may_be_described_as_its_vendor_does():
    Path("ca.cer").write_bytes(ssl.PEM_cert_to_DER_cert(Vendor(Path("vendor")).ca.read_text()))
    vendor = {"id": "KME_A", "url": "https://10.0.0.9/api/v1/keys", "ca": "ca.cer", "timeout_ms": 8_000}
    edits = {f"kmes.0.{field}": value for field, value in vendor.items()}
    edits |= {"kmes.1.id": "KME_B", "links.0.kmes": ["KME_A", "KME_B"], "cluster.max_stock_age_ms": 5}
    assert init("one-link", edits).exit_code == 0
    config = load(Path("one-link/west-1/node.toml"))
    source = link_source(config.tls, config.qkd, *config.qkd.sources)
    assert (source.kme_id, source.timeout_s, config.qkd.max_stock_age_ms) == ("KME_A", 8, 5)
    check("one-link/west-1")
    check("one-link/east-1")


def test_one_server_at_both_ends_of_a_link_needs_a_setting():
    ca = str(Vendor(Path("vendor")).ca)
    edits = {"kmes.0.url": "https://KME.example", "kmes.1.url": "https://kme.example:443/api/v1/keys"}
    edits |= {"kmes.0.ca": ca, "kmes.1.ca": ca}
    refused = init("one-link", edits)
    assert (refused.exit_code, "allow_shared_kme" in refused.stderr, Path("one-link").exists()) == (1, True, False)
    init("one-link", edits | {"cluster.allow_shared_kme": True})
    assert load(Path("one-link/west-1/node.toml")).qkd.allow_shared_kme is True
    init("chain")
    assert load(Path("chain/west-1/node.toml")).qkd.allow_shared_kme is False


def test_telemetry_is_passed_on_with_its_files_and_sae_ids():
    Path("token").write_text("secret")
    section = {"peers": ["east-1"], "url": "https://127.0.0.1/m", "qber": "/qber", "token_file": "token"}
    init("one-link", {"kmes.0.telemetry": [section], "nodes.2.sae_id": "SAE_3"})
    for node in ("west-1", "west-2"):
        [found] = load(Path("one-link", node, "node.toml")).qkd.sources[0].telemetry
        assert (found.peers, found.qber) == (("SAE_3",), "/qber")
        assert (found.token_file.parent.name, found.token_file.read_text()) == (node, "secret")


@pytest.mark.parametrize(
    ("edits", "options", "message"),
    [
        ({"links.1": None}, [], "no route of QKD links leads from west, middle to east"),
        (NO_NODE_IN_THE_MIDDLE, [], "no node in middle passes the root on"),
        (RELAYED, [], "links[2]: nodes refuse its keys, which kme-middle-w can read"),
        ({"nodes.1.address": "a b"}, [], "topology.toml: nodes[1].address: 'a b' is neither"),
        ({"kmes.3.ca": "topology.toml"}, [], "topology.toml: kmes[3]: "),
        ({"kmes.3.ca": "gone.pem"}, [], "kmes[3].ca: gone.pem cannot be read"),
        ({"kmes.3.telemetry": [{"ca": 1}]}, [], "topology.toml: kmes[3].telemetry[0]: "),
        ({"kmes.3.telemetry": [{"state": "/up"}]}, ["--company-ca"], "topology.toml: kmes[3].telemetry[0].up: "),
        ({}, ["--node=a=127.0.0.1"], "--node: cannot be combined"),
        ({}, ["--kme=west-1=https://127.0.0.1"], "--kme: cannot be combined"),
        ({}, ["--cluster=qkms"], "--cluster: topology.toml has chain"),
        ({}, ["--trust-domain=other"], "--trust-domain: topology.toml has chain"),
    ],
)
def test_refusal_says_why_and_writes_nothing(edits, options, message):
    refusal = init("chain", edits, *options)
    assert refusal.exit_code == 1
    assert message in refusal.stderr
    assert [path.name for path in Path().iterdir()] == ["topology.toml"]


@pytest.mark.parametrize(
    ("edits", "note"),
    [
        ({"links.0.km": 400}, "the planner expects no key between kme-east and kme-west"),
        ({"links.0.db": 0.2}, "links[0].db: 0.2 dB is too little"),
        ({"nodes.2.witness": True}, "kmes[1]: no node uses kme-east, because east has only witnesses"),
        ({"kmes.+": {"id": "spare", "site": "west", "url": "https://a"}}, "kmes[2]: no node uses spare"),
    ],
)
def test_probable_mistakes_are_noted(edits, note):
    assert f"Note: {note}" in init("one-link", edits).stdout


def test_longest_cluster_name_fits_the_ca():
    assert init("one-link", {"cluster.id": "a" * 63}).exit_code == 0


def test_check_refuses_a_second_link_that_the_ledger_would_refuse():
    init("one-link")
    path = Path("one-link/east-1/node.toml")
    path.write_text(path.read_text() + '[[cluster.links]]\nsites = ["east", "west"]\nkmes = ["kme-east", "b"]\n')
    assert "cluster.links[1]: repeats" in CliRunner().invoke(main, ["check", f"--config={path}"]).stderr


def test_check_finds_a_site_without_a_kme():
    init("one-link", {"cluster.root_policy": "prefer_qkd", "links": None})
    assert "east-1 is alone in site east, and needs a KME" in check("one-link/east-1").stderr
    assert "needs a KME" not in check("one-link/west-1").stderr


def test_fallback_policy_accepts_an_unreachable_site():
    steps = init("chain", {"links.1": None, "cluster.root_policy": "prefer_qkd"}, "--cluster=chain").stdout
    assert "The root has grade PQC: no route" in steps
    assert "--required-grade" not in steps
    assert "warning: cluster.links: The root has grade PQC" in check("chain/east-1").stderr


def test_allowed_relays_are_declared_to_the_nodes():
    assert "site middle" in init("chain", RELAYS_ALLOWED).stdout
    [link] = load(Path("chain/east-1/node.toml")).cluster.links
    assert (link.sites, link.relays) == (("west", "east"), ("kme-middle-w",))
    assert "cluster.links" not in check("chain/east-1").stderr
    assert "refuses the keys of the link" in check("chain/east-1", "relays = true", "relays = false").stderr


@pytest.mark.parametrize("options", [[], ["--company-ca"]])
def test_steps_for_several_machines_are_valid_commands(options):
    edits = {"nodes.0.address": "fd00::1", "kmes.0.url": "https://[fd00::2]"}
    steps = init("one-link", edits, "--dir=my cluster", *options).stdout
    commands = [
        split(part) for line in steps.splitlines() if line.startswith(" " * 5) for part in line.split("&&")
    ]
    assert ["scp", "-r", "my cluster/west-1", "[fd00::1]:"] in commands
    assert ["scp", "-r", "topology.toml", "my cluster/kmes/kme-west", "[fd00::2]:"] in commands
    assert {problem_of(words) for words in commands if words[0].startswith("qkms")} == {""}
    assert Path("my cluster/kmes/kme-west/kme.csr").exists() == bool(options)


@pytest.mark.parametrize("node", ["west-1", "cloud-1"])
def test_check_prints_the_analysis_of_init(node):
    analysis = init("witness").stdout.split("\n", 1)[1].split("\n\n1. ")[0]
    assert "site cloud" in analysis
    assert analysis in check(f"witness/{node}").stdout


def test_check_finds_a_link_whose_kme_the_node_lacks():
    init("chain")
    assert "cluster.links" not in check("chain/middle-1").stderr
    warnings = check("chain/middle-1", 'kme_id = "kme-middle-e"', 'kme_id = "other"').stderr
    assert "cluster.links[1].kmes: this node cannot use the link middle - east" in warnings


def test_several_kmes_for_a_node_without_a_file():
    nodes = [f"--node={name}=127.0.0.{n}" for n, name in enumerate(("b", "b-2"), 1)]
    kmes = [f"--kme={name}=https://127.0.0.1:{port}" for port, name in enumerate(("b", "b", "b-2"), 1)]
    CliRunner().invoke(main, ["init", *nodes, *kmes])
    found = [kme for name in ("b", "b-2") for kme in load(Path("qkms", name, "node.toml")).qkd.sources]
    assert [(kme.kme_id, kme.kme_url[-1]) for kme in found] == [
        ("kme-b", "1"),
        ("kme-b-2", "2"),
        ("kme-b-2-2", "3"),
    ]
    assert check("qkms/b").stdout.count("\n") == 1


def test_each_site_gets_a_profile_that_never_leaves_it():
    printed = init("witness").output
    assert sorted(path.name for path in Path("witness/operator").glob("profile-*")) == [
        "profile-east.toml",
        "profile-west.toml",
    ]
    profile = load_profile("witness/operator/profile-east.toml")
    assert (profile.site, profile.leave_site, list(profile.endpoints)) == ("east", False, ["east-1"])
    assert "profile-east.toml: its clients get no keys while east-1 is down, sealed or restarting" in printed
    assert "site" not in Path("witness/operator/profile.toml").read_text()  # which older clients would refuse


def test_only_require_qkd_gives_profiles_for_sites():
    assert "profile-" not in init("witness", {"cluster.root_policy": "prefer_qkd"}).output
    assert not list(Path("witness/operator").glob("profile-*"))


def test_a_discovered_site_gets_a_profile_without_its_name():
    nodes = [f"--node=n{number}=10.0.0.{number}" for number in (1, 2, 3)]
    kmes = ["--kme=n1=https://10.0.1.1", "--kme=n2=https://10.0.1.1", "--kme=n3=https://10.0.1.3"]
    assert CliRunner().invoke(main, ["init", *nodes, *kmes]).exit_code == 0
    profiles = map(load_profile, sorted(Path("qkms/operator").glob("profile-*")))
    found = [(profile.site, profile.leave_site, list(profile.endpoints)) for profile in profiles]
    assert found == [("", False, ["n1", "n2"]), ("", False, ["n3"])]


def test_a_cluster_that_reuses_a_folder_adds_the_missing_profiles():
    init("witness")
    Path("witness/operator/profile-east.toml").unlink()
    assert init("witness", None, "--ca", "witness/ca").exit_code == 0
    assert load_profile("witness/operator/profile-east.toml").site == "east"
