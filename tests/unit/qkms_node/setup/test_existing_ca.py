"""`qkms-node init --ca` makes a cluster that the clients of a lost one can use."""

import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner

from qkms import tls
from qkms_node.cli.main import main as qkms_node
from qkms_node.config.node import load

NODES = ["--node=node-1=127.0.0.1:9101", "--node=node-2=127.0.0.1:9111"]
TOPOLOGY = """
[cluster]
id = "example"
root_policy = "pqc_only"
{}
[[sites]]
id = "a"
[[nodes]]
id = "node-1"
site = "a"
address = "127.0.0.1"
"""


def init(*options):
    return CliRunner().invoke(qkms_node, ["init", *options])


def read_all(folder):
    return {path: path.read_bytes() for path in Path(folder).rglob("*") if path.is_file()}


def connect(node, client="example/operator/operator"):
    config = load(Path(node, "node.toml")).tls
    server = tls.Session(tls.server_context([config.ca], config.certificate, config.private_key))
    files = Path(client).with_name("ca.pem"), Path(f"{client}.pem"), Path(f"{client}.key")
    caller = tls.Session(tls.client_context([files[0]], *files[1:]), "127.0.0.1")
    while not server.established:
        caller.receive(server.drain())
        server.receive(caller.drain())


@pytest.fixture(autouse=True)
def lost_cluster(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert init("--cluster=example", "--trust-domain=example.org", *NODES).exit_code == 0


def test_the_existing_folder_gets_new_certificates_and_keeps_the_profile():
    operator = read_all("example/operator")
    old = Path("example/node-1/node.key").read_bytes()
    shutil.rmtree("example/node-2")
    result = init("--ca=example/ca", *NODES)
    assert result.exit_code == 0, result.output
    for node in ("example/node-1", "example/node-2"):
        config = load(Path(node, "node.toml"))
        assert (config.cluster.id, config.tls.trust_domain) == ("example", "example.org")
        connect(node)
    renewed = {path.name for path, data in read_all("example/operator").items() if data != operator[path]}
    assert renewed == {"operator.pem", "operator.key", "ca.pem"}
    connect("example/node-1", "example/operator.old/operator")
    assert Path("example/node-1.old/node.key").read_bytes() == old != Path("example/node-1/node.key").read_bytes()
    assert "example/node-1.old" in result.stdout
    assert "[endpoints]" not in result.stdout
    assert "[endpoints]" in init("--ca=example/ca", "--node=node-1=127.0.0.1:7000").stdout
    assert Path("example/node-1.old1").exists()


def test_a_new_folder_gets_an_operator_but_not_the_ca():
    Path("example/ca/ca.passphrase").rename("passphrase")
    assert "ca.passphrase" in init("--ca=example/ca", "--dir=new", *NODES).stderr
    assert init("--ca=example/ca", "--ca-passphrase-file=passphrase", "--dir=new", *NODES).exit_code == 0
    assert sorted(path.name for path in Path("new").iterdir()) == ["node-1", "node-2", "operator"]
    connect("new/node-1")
    connect("example/node-1", "new/operator/operator")


def test_a_topology_must_have_the_trust_domain_of_the_ca():
    Path("sites.toml").write_text(TOPOLOGY.format(""))
    assert "set cluster.trust_domain in sites.toml to example.org" in (
        init("--ca=example/ca", "--topology=sites.toml").stderr
    )
    Path("sites.toml").write_text(TOPOLOGY.format('trust_domain = "example.org"'))
    assert init("--ca=example/ca", "--topology=sites.toml").exit_code == 0
    connect("example/node-1")


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--cluster=example"], "reuse its CA with --ca example/ca"),
        (["--ca=example/ca"], "example/node-2/data has the data of a node"),
        (["--ca=example/operator"], "ca.key: cannot be read"),
        (["--ca=example/ca", "--company-ca"], "cannot be combined"),
        (["--ca=example/ca", "--trust-domain=other"], "trust domain example.org, not other"),
        (["--ca-passphrase-file=example/ca/ca.passphrase"], "needs --ca"),
    ],
)
def test_bad_input_changes_nothing(options, message):
    Path("example/node-2/data").mkdir()
    before = read_all(".")
    result = init(*options, *NODES)
    assert result.exit_code != 0
    assert message in result.stderr
    assert read_all(".") == before
