"""`qkms-node init --kubernetes` writes complete Secrets, and never replaces the seal keys of running nodes."""

from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner

from qkms_client.profile import load_profile
from qkms_node.cli.main import main
from qkms_node.config.node import load
from qkms_node.pki.csr import hosts_of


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
