"""`qkms-node init --kubernetes` writes complete Secrets, and never replaces the seal keys of running nodes."""

import json
import re
import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner

from deployments.pod_topology import describe_one_link
from qkms_client.cli.main import main as qkms
from qkms_client.profile import load_profile
from qkms_node.cli.main import main
from qkms_node.config.fields import ConfigError
from qkms_node.config.inheritance import Inheritance, Origin, export, select_inherited
from qkms_node.config.node import decode, load
from qkms_node.pki.csr import hosts_of
from qkms_node.setup.join_config import JoinOptions, render_config
from qkms_node.setup.join_input import SharedConfig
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
    said = init(f"--ca qkms/ca --for-restore --inherit {path}")
    assert "supply" not in said
    assert "create secret generic listeners" in said
    before, after = (
        tomllib.loads(Path("qkms", each, "node.toml").read_text()) for each in ("qkms-0.old", "qkms-2")
    )
    assert after["integrations"] == before["integrations"]
    assert after["access"]["approvers"] == before["access"]["approvers"]


def test_a_forgotten_inherit_leads_to_the_file_of_the_lost_node():
    init("--approver alice --approver bob")
    restore = "--ca qkms/ca --for-restore"
    path = Path("qkms/qkms-0/node.toml")
    init(restore)
    for _ in range(2):
        said = init(f"{restore} --inherit {path}")
        assert "such as its approvers" not in said
        [option] = re.findall(r"lacks access.approvers.* (--inherit .*)", said)
    assert "WARNING" not in init(f"{restore} {option}")
    assert "WARNING" not in init(f"{restore} --inherit {path}")
    assert len(load(path).access.approvers) == 2


def test_a_forgotten_inherit_is_noticed_by_a_listener_alone():
    init("")
    path = Path("qkms/qkms-0/node.toml")
    path.write_text(f'{path.read_text()}\n[integrations.vault]\nlisten = "[::]:8200"\n')
    init("--ca qkms/ca --for-restore")
    assert "which lacks vault" in init(f"--ca qkms/ca --for-restore --inherit {path}")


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
    assert add_joined_node(Path("qkms/qkms-3"), "qkms-3") == []
    types = list_types()
    assert len(set(types)) == 4
    assert "WARNING" not in init("--ca qkms/ca")
    assert list_types() == types
    assert "each of the 4 nodes" in init("--ca qkms/ca --for-restore")
    assert "qkms-2 and qkms-3" in init("--ca qkms/ca --for-restore --node qkms-0=qkms-0.qkms.qkms.svc")


def test_a_restore_gets_new_types_so_that_it_cannot_replace_the_secrets_of_running_nodes():
    init()
    types = list_types()
    shutil.rmtree("qkms/qkms-1")
    said = init("--ca qkms/ca --for-restore")
    assert set(list_types()).isdisjoint(types)
    assert "delete their data volumes and Secrets" in said
    assert "secret generic" not in said


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_second_init_loses_no_edit_and_no_node(encoding):
    init(" ".join(f"--node {node}={node}.qkms.qkms.svc" for node in "abcd"))
    types = list_types()
    edited = {}
    for name, line in (("kustomization", "commonAnnotations: {team: keys}"), ("namespace", "    team: keys")):
        path = Path(f"qkms/{name}.yaml")
        path.write_text(f"{path.read_text()}{line}\n", encoding, newline="\r\n")
        edited[name] = path.read_bytes()
    assert "is now qkms/kustomization.yaml.old" in init("--ca qkms/ca")
    assert list_types() == types
    assert Path("qkms/kustomization.yaml.old").read_bytes() == edited["kustomization"]
    assert Path("qkms/namespace.yaml").read_bytes() == edited["namespace"]


@pytest.mark.parametrize(
    ("name", "change"),
    [
        ("kustomization", lambda text: json.dumps(yaml.safe_load(text))),
        ("kustomization", lambda text: text.replace('- name: "qkms-2"', 'other:\n- name: "qkms-2"')),
        ("kustomization", lambda text: ""),
        ("kustomization", lambda text: text + "#" * 300_000),
        ("namespace", lambda text: text + "\0"),
        ("values", lambda text: text + "#" * 300_000),
    ],
)
def test_a_file_that_is_not_understood_is_refused(name, change):
    init()
    path = Path(f"qkms/{name}.yaml")
    path.write_text(change(path.read_text()))
    before = set(Path().rglob("*"))
    assert str(path) in init("--ca qkms/ca --for-restore", succeeds=False)
    assert set(Path().rglob("*")) == before


def test_a_replacement_under_the_same_id_lists_its_own_files():
    init()
    types = list_types()
    home = Path("qkms/qkms-1")
    shutil.rmtree(home)
    home.mkdir()
    for name in ("node.toml", "node.pem", "ca.pem", "vendor.pem"):
        (home / name).touch()
    add_joined_node(home, home.name)
    assert list_secret_files() == set(Path("qkms").glob("qkms-?/[!.]*"))
    assert list_types() == types


@pytest.mark.parametrize(
    ("home", "added"),
    [("qkms/qkms-2", ""), ("qkms-2", ""), ("qkms-2", '[backup]\ndir = "/mnt/backups"')],
    ids=["today", "elsewhere", "0.7.0"],
)
def test_an_added_node_makes_backups_by_the_steps_of_each_guide(home, added):
    init()
    config = load(Path("qkms/qkms-0/node.toml"))
    origin = Origin("qkms-0", config.me.raft_address, config.me.rpc_address)
    shared = SharedConfig({"cluster": export(config.cluster, config)}, config.cluster, config.cluster.members[2])
    text, _ = render_config(JoinOptions(Path(home)), shared, Inheritance(origin, select_inherited(config)), "qkms")
    Path("node.toml").write_text(f"{text}\n{added}")
    assert decode(Path("node.toml"), Path.cwd()).backup.dir == Path("/mnt/backups")


def test_a_repeated_backup_section_hides_no_setting():
    init()
    path = Path("qkms/qkms-0/node.toml")
    line = 'dir = "/mnt/backups"\n'
    path.write_text(path.read_text().replace(line, f"{line}keep = 3\n") + f"[backup]\n{line}")
    with pytest.raises(ConfigError, match="twice"):
        decode(path, Path.cwd())


def test_each_site_has_a_valid_service_that_its_certificates_name():
    text = describe_one_link("qkms").replace('"west"', '"dc.1"').replace('"east"', '"dc_1"')
    Path("sites.toml").write_text(text)
    said = init("--topology sites.toml --ca-algorithm ml-dsa-65")
    assert "profile-dc.1.toml" in said
    values = Path("qkms/values.yaml")
    sites = {node: own["site"] for node, own in yaml.safe_load(values.read_text())["perNode"].items()}
    assert sites["west-1"] == sites["west-2"] != sites["east-1"]
    for node, site in sites.items():
        assert re.fullmatch("dc-1-[0-9a-f]+", site)
        for name in ("node.pem", "classical.pem"):
            hosts = hosts_of(Path("qkms", node, name).read_bytes())
            assert hosts - {"127.0.0.1"} == {f"{node}.qkms.qkms.svc", f"integrations-{site}.qkms.svc"}

    assert "WARNING" not in init("--topology sites.toml --ca qkms/ca")
    values.write_text(re.sub(r".*(site|listeners|ports):.*\n", "", values.read_text()))  # as 0.8.0 wrote it
    said = init("--topology sites.toml --ca qkms/ca")
    assert "no Services of their own" in said
    assert '{"etsi014": 9205, "skip": 9206}' in said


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
