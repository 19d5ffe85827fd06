"""`qkms-node init` writes everything that the initial nodes of a cluster need, or nothing."""

from pathlib import Path
from shlex import split

import pytest
from click.testing import CliRunner
from cryptography import x509

from qkms_client.cli.main import main
from qkms_client.profile import load_profile
from qkms_node.assembly.links import link_source
from qkms_node.cli.main import main as qkms_node
from qkms_node.config.node import load
from qkms_node.setup.bootstrap import BootstrapFailed, ClusterSpec, InitialNode, bootstrap_cluster
from real_clusters.init_ports import first_port

THREE = [InitialNode(f"node-{n}", f"10.0.0.{n}") for n in (1, 2, 3)]


def init(*options):
    return CliRunner().invoke(qkms_node, ["init", *options])


@pytest.mark.parametrize(
    ("text", "address", "listen"),
    [
        ("node-1=10.0.0.1", "10.0.0.1:9101", "10.0.0.1:9101"),
        ("node-1=10.0.0.1:7000", "10.0.0.1:7000", "10.0.0.1:7000"),
        ("a=kms.example.org", "kms.example.org:9101", "[::]:9101"),
        ("a=fd00::1", "[fd00::1]:9101", "[fd00::1]:9101"),
        ("a=[fd00::1]:7000", "[fd00::1]:7000", "[fd00::1]:7000"),
    ],
)
def test_a_node_is_named_by_id_and_address(text: str, address: str, listen: str) -> None:
    node = InitialNode.parse(text)
    assert (node.address(), node.listen()) == (address, listen)


@pytest.mark.parametrize(
    "text", ["", "node-1", "=10.0.0.1", "Node=10.0.0.1", "a=", "a=b c", "a=10.0.0.1:0", "a=h:x"]
)
def test_an_invalid_node_is_refused(text: str) -> None:
    with pytest.raises(BootstrapFailed, match="--node"):
        InitialNode.parse(text)


def test_clusters_with_duplicates_or_missing_kmes_are_refused() -> None:
    for nodes in ([], [THREE[0]] * 2, [THREE[0], InitialNode("other", "10.0.0.1")]):
        with pytest.raises(BootstrapFailed, match="--node"):
            ClusterSpec("example", nodes, "example")
    with pytest.raises(BootstrapFailed, match="node-2, node-3"):
        ClusterSpec("example", THREE, "example", {"node-1": ["https://10.0.0.1:9301"]})


@pytest.mark.parametrize("port", [9102, 9103, 9104, 9201])
def test_nodes_on_one_host_need_ports_of_their_own(port: int) -> None:
    first = InitialNode("node-1", "127.0.0.1")
    with pytest.raises(BootstrapFailed, match="node-1 and node-2 would both use"):
        ClusterSpec("example", [first, InitialNode("node-2", "127.0.0.1", port)], "example")
    ClusterSpec(
        "example",
        [first, *(InitialNode(f"node-{n}", "127.0.0.1", 9091 + 10 * n) for n in range(2, 10))],
        "example",
    )


def test_the_next_steps_are_commands_for_any_address_and_folder(tmp_path: Path) -> None:
    folder = tmp_path / "my cluster"
    steps = init("--node=a=fd00::1", "--node=b=10.0.0.2", f"--dir={folder}").stdout
    copied = [split(line) for line in steps.splitlines() if "scp" in line]
    assert copied == [["scp", "-r", f"{folder}/a", "[fd00::1]:"], ["scp", "-r", f"{folder}/b", "10.0.0.2:"]]
    commands = [split(line) for line in steps.splitlines() if line.startswith(" " * 5)]
    assert ["export", f"QKMS_PROFILE={folder}/operator/profile.toml"] in commands
    assert ["mv", *(f"{folder}/{name}" for name in ("ca", "a", "b")), "/media/safe"] in commands


def test_each_folder_holds_a_valid_configuration(tmp_path: Path) -> None:
    kmes = {node.id: [f"https://{node.host}:9301"] for node in THREE}
    bootstrap_cluster(tmp_path / "new", ClusterSpec("example", THREE, "example", kmes))
    configurations = [load(tmp_path / "new" / node.id / "node.toml") for node in THREE]
    assert [config.ca is not None for config in configurations] == [True, True, False]
    assert {config.root.policy for config in configurations} == {"require_qkd"}
    assert configurations[0].cluster == configurations[2].cluster
    profile = load_profile(tmp_path / "new" / "operator" / "profile.toml")
    assert profile.endpoints["node-2"] == "10.0.0.2:9201"
    assert (profile.principal(),) == tuple(configurations[0].access.admin)
    with pytest.raises(BootstrapFailed, match="exists"):
        bootstrap_cluster(tmp_path / "new", ClusterSpec("example", THREE, "example"))


def test_a_company_ca_gets_requests_with_every_name(tmp_path: Path) -> None:
    bootstrap_cluster(tmp_path / "new", ClusterSpec("example", THREE[:1], "example"), company_ca=True)
    assert not (tmp_path / "new" / "ca").exists()
    request = x509.load_pem_x509_csr((tmp_path / "new" / "node-1" / "node.csr").read_bytes())
    names = request.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert {str(name.value) for name in names} == {"spiffe://example/node/node-1", "10.0.0.1"}


def test_nothing_stays_after_a_failure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(*_: object, **__: object) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr("qkms_node.setup.bootstrap.load", full)
    with pytest.raises(BootstrapFailed, match="No space"):
        bootstrap_cluster(tmp_path / "new", ClusterSpec("example", THREE, "example"))
    assert list(tmp_path.iterdir()) == []


def test_printed_commands_issue_the_kme_certificates_that_nodes_expect(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    kmes = {"node-1": "127.0.0.1", "shares-it": "127.0.0.1", "paris": "[::1]:9301", "n" * 63: "localhost"}
    options = [f"--node={node}=127.0.0.1:{first_port()}" for node in kmes]
    steps = init(*options, *(f"--kme={n}=https://{at}" for n, at in kmes.items())).stdout
    results = [CliRunner().invoke(main, split(line)[1:]) for line in steps.splitlines() if "cert issue" in line]
    assert [result.exit_code for result in results] == [0, 0, 0]
    for node in kmes:
        config = load(Path("qkms", node, "node.toml"))
        source = link_source(config.tls, config.qkd, config.qkd.sources[0])
        assert load_profile(Path(source.kme_id, "profile.toml")).principal() == source.kme_identity


@pytest.mark.parametrize(
    "kmes", ["a", "a=h:9301", "a=http://u:hunter2@h", "a=https://", "a=https://h:99999", "a=https://h a=https://h"]
)
def test_an_invalid_kme_is_refused(kmes, tmp_path):
    options = ["--node=a=127.0.0.1", f"--dir={tmp_path / 'new'}", *(f"--kme={kme}" for kme in kmes.split())]
    refusal = init(*options)
    assert refusal.exit_code == 1
    assert refusal.stderr.startswith("qkms-node: --kme: ")
    assert "hunter2" not in refusal.output
    assert list(tmp_path.iterdir()) == []
