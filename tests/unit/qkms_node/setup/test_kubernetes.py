"""`qkms-node init --kubernetes` writes complete Secrets, and never replaces the seal keys of running nodes."""

import re
import subprocess
import tomllib
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner

from qkms_client.cli.main import main as qkms
from qkms_client.profile import load_profile
from qkms_node.cli.main import main
from qkms_node.config.node import load
from qkms_node.pki.csr import hosts_of
from qkms_node.setup.kubernetes import add_joined_node
from runbooks.documented_commands import ROOT


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def init(options="", *, succeeds=True):
    done = CliRunner().invoke(main, ["init", "--kubernetes", *options.split()])
    assert (done.exit_code == 0) == succeeds, done.output
    return done.output


def list_secret_files():
    generators = yaml.safe_load(Path("qkms/kustomization.yaml").read_text())["secretGenerator"]
    return {Path("qkms", name) for each in generators for name in each["files"]}


def read_all(name):
    return {path.read_bytes() for path in Path("qkms").glob(f"qkms-?/{name}")}


def test_it_works_with_ml_dsa_approvers_and_metrics():
    init("--ca-algorithm ml-dsa-65 --approver alice --approver bob --metrics")
    assert list_secret_files() == set(Path("qkms").glob("qkms-?/[!.]*"))
    assert len(read_all("seal.key")) == 3
    for node, address in load_profile("qkms/operator/forwarded.toml").endpoints.items():
        config = load(Path("qkms", node, "node.toml"))
        assert hosts_of(config.tls.certificate.read_bytes()) == {f"{node}.qkms.qkms.svc", address.split(":")[0]}
        assert len(config.access.approvers) == 2
        assert config.backup.dir == Path("/mnt/backups")


def test_the_secrets_need_the_certificates_of_a_company_ca():
    assert "Have your CA sign" in init("--company-ca")
    assert {path.name for path in list_secret_files() if not path.exists()} == {"ca.pem", "node.pem"}


def test_only_a_restore_replaces_the_seal_keys():
    init()
    keys = read_all("seal.key")
    Path("qkms/values.yaml").write_text("image: mine")
    init("--ca qkms/ca")
    assert read_all("seal.key") == keys
    assert read_all("bootstrap") == {b"0\n"}
    assert "copy-backups" in init("--ca qkms/ca --for-restore")
    assert read_all("seal.key").isdisjoint(keys)
    assert Path("qkms/values.yaml").read_text() == "image: mine"


def test_a_restore_inherits_the_approvers_and_the_listeners_that_the_chart_mounts():
    init("--approver alice --approver bob")
    [sections] = re.findall(r"```toml\n(.*?)```", (ROOT / "docs/operate/kubernetes.md").read_text(), re.DOTALL)
    path = Path("qkms/qkms-0/node.toml")
    path.write_text(f"{path.read_text()}\n{sections[sections.index('[integrations') :]}")
    assert "supply" not in init(f"--ca qkms/ca --for-restore --inherit {path}")
    before, after = (
        tomllib.loads(Path("qkms", each, "node.toml").read_text()) for each in ("qkms-0.old", "qkms-2")
    )
    assert after["integrations"] == before["integrations"]
    assert after["access"]["approvers"] == before["access"]["approvers"]


def list_types():
    return [
        each["type"] for each in yaml.safe_load(Path("qkms/kustomization.yaml").read_text())["secretGenerator"]
    ]


def test_a_secret_of_0_7_0_keeps_its_type_as_long_as_its_seal_key():
    init()
    path = Path("qkms/kustomization.yaml")
    path.write_text(re.sub(r"  type: .*\n", "", path.read_text()))
    Path("qkms/qkms-2/seal.key").unlink()
    init("--ca qkms/ca")
    assert [each == "Opaque" for each in list_types()] == [True, True, False]


@pytest.mark.parametrize("option", ["", "--for-restore"])
def test_a_folder_of_0_7_0_keeps_its_namespace_and_types(option):
    init()
    path = Path("qkms/kustomization.yaml")
    assert "resources" not in yaml.safe_load(path.read_text())
    path.write_text("resources: [namespace.yaml]\n" + re.sub(r"  type: .*\n", "", path.read_text()))
    assert "would delete the namespace" in init(f"--ca qkms/ca {option}")
    assert yaml.safe_load(path.read_text())["resources"] == ["namespace.yaml"]
    assert list_types() == ["Opaque"] * 3


def test_a_node_joins_a_reformatted_kustomization_and_is_part_of_a_restore():
    init()
    path = Path("qkms/kustomization.yaml")
    path.write_text(yaml.safe_dump(yaml.safe_load(path.read_text()) | {"sortOptions": {"order": "fifo"}}))
    Path("qkms/qkms-3").mkdir()
    Path("qkms/qkms-3/node.toml").touch()
    assert add_joined_node(Path("qkms/qkms-3"), "qkms-3")
    types = list_types()
    assert len(set(types)) == 4
    assert "WARNING" not in init("--ca qkms/ca")
    assert list_types() == types
    assert "each of the 4 nodes" in init("--ca qkms/ca --for-restore")
    assert "qkms-2 and qkms-3" in init("--ca qkms/ca --for-restore --node qkms-0=qkms-0.qkms.qkms.svc")


def test_earlier_values_get_advice_for_their_sites():
    init()
    Path("qkms/values.yaml").write_text("image: mine  # perNode comes later")
    said = init("--ca qkms/ca " + " ".join(f"--kme qkms-{n}=https://kme-{n}.example" for n in range(3)))
    assert len(set(re.findall(r"zone: .*", said))) == 3
    assert said.count('- {"ports": [{"port": 443}]}') == 3


def test_ports_are_forwarded_for_an_issued_profile(tmp_path):
    init()
    issue = "--profile qkms/operator/forwarded.toml --timeout 0.1 cert issue operator alice --ca qkms/ca"
    assert CliRunner().invoke(qkms, issue.split()).exit_code == 0
    Path("kubectl").symlink_to("/bin/true")
    command = [ROOT / "examples/kubernetes/forward-ports", "alice/profile.toml"]
    with subprocess.Popen(command, env={"PATH": f"{tmp_path}:/usr/bin:/bin"}, stdout=subprocess.PIPE) as script:
        lines = [script.stdout.readline() for _ in range(3)]
        script.terminate()
    assert lines[2] == b"Forwarding 127.0.0.1:19203 to qkms-2\n"


def test_a_restore_does_not_aim_at_another_namespace():
    init("--node a=a.qkms.staging.svc")
    assert "another namespace than qkms" in init("--ca qkms/ca --for-restore", succeeds=False)
    assert "staging" in Path("qkms/kustomization.yaml").read_text()


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ("--node a=10.0.0.1", "ID.qkms.NAMESPACE.svc"),
        ("--node a=b.qkms.keys.svc", "ID.qkms.NAMESPACE.svc"),
        ("--node a=a.qkms.keys.svc:9000", "without a port"),
        ("--node a=a.qkms.one.svc --node b=b.qkms.two.svc", "use one namespace"),
        ("--node listeners=listeners.qkms.keys.svc", "choose another id"),
        ("--backup-dir /srv", "leave it out"),
    ],
)
def test_what_the_chart_cannot_run_is_refused(options, said):
    assert said in init(options, succeeds=False)
    assert not list(Path().iterdir())
