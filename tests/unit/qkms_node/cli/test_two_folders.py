"""Commands find a node from either of its folders, and `check` judges what the next start will use."""

import os
import shutil
import threading
from pathlib import Path

import pytest
from click.testing import CliRunner

from deployments.unit_limits import UNITS
from qkms.fs.atomic import write_durably
from qkms.fs.disks import Disks
from qkms.pki.authority import Authority, Subject
from qkms_dev.cluster.ports import free_ports
from qkms_node.cli import mount_checks
from qkms_node.cli.main import main
from qkms_node.config import layout
from qkms_node.config.node import load
from qkms_node.service.root_store.roots import RootStore
from qkms_node.service.root_store.seals.factory import SealFactory
from qkms_node.setup.bootstrap import ClusterSpec, InitialNode, bootstrap_cluster
from qkms_node.setup.enrol_section import add_enrol_section
from qkms_node.setup.secrets_folder import SecretsFolder

DROP_INS = "qkms-node@node-1.service.d"


class Node:
    """A node that has started once, in the folders of systemd's unit or of a pod."""

    def __init__(self, folder, kind):
        nodes = [InitialNode(f"node-{n}", f"127.0.0.{n}") for n in (1, 2, 3)]
        bootstrap_cluster(folder / "example", ClusterSpec("example", nodes, "example"))
        self.secrets = layout.SECRETS / "node-1" if kind == "systemd" else layout.SECRETS
        self.home = layout.VOLUMES / ("node-1" if kind == "systemd" else "node")
        shutil.copytree(folder / "example/node-1", self.secrets)
        write_durably(self.secrets / "seal.key", os.urandom(32))
        self.edit(":9201", f":{free_ports(1)[0]}")
        if kind == "systemd":
            (layout.UNITS / DROP_INS).mkdir(parents=True)
            shutil.copy(UNITS / "secrets.conf", layout.UNITS / DROP_INS)
            shutil.copy(UNITS / "qkms-node@.service", layout.UNITS)
        self.start()

    def start(self):
        SecretsFolder(self.secrets, self.home / "node.toml").prepare()

    def edit(self, old, new):
        path = self.secrets / "node.toml"
        assert old in path.read_text()
        path.write_text(path.read_text().replace(old, new))

    def run(self, command, status):
        """Returns the output, which must be the same for both folders."""
        [output] = {run(f"{command} --config {each}/node.toml", status) for each in (self.secrets, self.home)}
        return output


def run(line, status):
    done = CliRunner().invoke(main, line.split())
    assert done.exit_code == status, done.output
    return done.output


@pytest.fixture
def node(request, tmp_path, monkeypatch):
    for name in ("SECRETS", "VOLUMES", "UNITS"):
        monkeypatch.setattr(layout, name, tmp_path / name.lower())
    monkeypatch.setenv("HOME", str(tmp_path))
    return Node(tmp_path, getattr(request, "param", "systemd"))


everywhere = pytest.mark.parametrize("node", ["systemd", "pod"], indirect=True)


@everywhere
def test_a_misspelt_field_fails_the_check_but_not_a_probe(node):
    assert "valid" in node.run("check", 0)
    node.edit("data_dir", "data_dri")
    assert f"{node.secrets}/node.toml: node: Object contains unknown field `data_dri`" in node.run("check", 2)
    assert "does not answer at" in run(f"health --config {node.home}/node.toml", 1)
    (node.home / "node.toml").unlink()  # as before a downgrade
    assert "does not answer at" in run(f"health --config {node.home}/node.toml", 1)


@everywhere
def test_both_folders_lead_to_the_data(node):
    assert f"{node.home}/data/raft has no journal" in node.run("accept-loss", 1)


def test_the_copy_that_an_older_release_left_is_not_judged(node):
    link = node.home / "node.toml"
    layout.locate_record(link).rename(link)
    node.edit("data_dir", "data_dri")
    assert "data_dri" in node.run("check", 2)
    node.edit("data_dri", "data_dir")
    node.start()
    assert link.readlink() == node.secrets / "node.toml"


@everywhere
def test_the_check_sees_files_that_the_next_start_will_take(node, tmp_path):
    subject = Subject("spiffe://example/node/node-1", "node-1", ("127.0.0.1",))
    certificate, key = Authority.open(tmp_path / "example/ca").issue(subject)
    before = {path: path.lstat().st_mtime_ns for path in node.home.iterdir()}
    write_durably(node.secrets / "node.key", key)
    assert "tls: " in node.run("check", 2)
    write_durably(node.secrets / "node.pem", certificate)
    node.edit('"ca.pem"', '"bundle.pem"')
    assert f"{node.secrets}/bundle.pem does not exist" in node.run("check", 2)
    shutil.copy(node.secrets / "ca.pem", node.secrets / "bundle.pem")
    assert "valid" in node.run("check", 0)
    assert {path: path.lstat().st_mtime_ns for path in node.home.iterdir()} == before


@everywhere
def test_a_linked_volume_still_knows_its_node(node):
    node.edit('"node-1"', '"node-9"')
    assert "belongs to node-1 of cluster example" in node.run("check", 2)


@pytest.mark.parametrize(
    ("option", "status"), [("", 2), ("--conf=node-1/node.toml", 2), ("--config example/node-1/node.toml", 1)]
)
def test_another_path_gets_the_exact_command(node, tmp_path, monkeypatch, option, status):
    monkeypatch.chdir(tmp_path)
    right = f"\n  sudo /opt/qkms/bin/qkms-node accept-loss --yes --config {node.secrets}/node.toml\n"
    assert right in run(f"{option} accept-loss --yes", status)


def test_a_missing_data_disk_is_named(node):
    shutil.rmtree(node.home)
    assert "Mount the node's data disk" in node.run("continue-alone --yes", 2)


def test_a_new_section_goes_into_the_file_of_the_next_start_and_never_from_a_copy(node, tmp_path):
    copy = shutil.copytree(node.home, tmp_path / "copy", symlinks=True) / "node.toml"
    config = load(copy)
    assert config.node.data_dir == tmp_path / "copy/data"
    before = copy.read_text()
    add_enrol_section(copy, config)
    assert (node.secrets / "node.toml").read_text() == before != copy.read_text()
    add_enrol_section(node.home / "node.toml", config)
    assert (node.secrets / "node.toml").read_text().startswith(f"{before}\n[enrol]")


def test_an_operators_own_link_still_means_the_folder_of_its_target(node, tmp_path):
    (tmp_path / "node.toml").symlink_to("example/node-2/node.toml")
    assert load(tmp_path / "node.toml").node.data_dir == tmp_path / "example/node-2/data"


@pytest.mark.parametrize(
    ("paths", "warns"), [("-/mnt/backups", True), ("/srv /srv/nfs/keys", True), ("/srv", False)]
)
def test_a_unit_that_depends_on_the_backup_mount_is_reported(node, tmp_path, monkeypatch, paths, warns):
    (tmp_path / "proc/self").mkdir(parents=True)
    mounts = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 0:40 / /srv/nfs rw - nfs4 server:/ rw\n"
    (tmp_path / "proc/self/mountinfo").write_text(mounts)
    monkeypatch.setattr(mount_checks, "Disks", lambda: Disks(tmp_path))
    assert "ReadWritePaths" not in node.run("check", 0)
    (layout.UNITS / DROP_INS / "override.conf").write_text(f"[Service]\nReadWritePaths={paths}\n")
    assert ("ReadWritePaths" in node.run("check", 0)) == warns


def test_a_mount_that_hangs_does_not_stop_the_check(node, monkeypatch):
    node.edit("[seal]", '[backup]\ndir = "/hanging"\n[seal]')
    ended = threading.Event()
    stat = Path.stat

    def hang(path, **options):
        if path.name == "hanging":
            ended.wait()
        return stat(path, **options)

    monkeypatch.setattr(Path, "stat", hang)
    monkeypatch.setattr(mount_checks, "PATIENCE_S", 0.01)
    assert "backup.dir: /hanging has not responded" in node.run("check", 0)
    ended.set()


def test_a_seal_key_must_open_the_root_store(node):
    config = load(node.home / "node.toml")
    config.node.data_dir.mkdir(exist_ok=True)
    RootStore(config.node.data_dir, SealFactory(config.seal, "example", "node-1"), "example", "node-1")
    node.run("check", 0)
    right = (node.secrets / "seal.key").read_bytes()
    wrong = os.urandom(32)
    (node.secrets / "seal.key").write_bytes(wrong)
    assert "seal.key does not open" in node.run("check", 2)
    for own, supplied in ((right, wrong), (wrong, right)):  # before and during the move to a supplied key
        (node.home / "seal.key").unlink()
        write_durably(node.home / "seal.key", own)
        (node.secrets / "seal.key").write_bytes(supplied)
        node.run("check", 0)


@everywhere
def test_an_edit_that_replaced_the_link_gets_a_warning(node):
    link = node.home / "node.toml"
    check = f"check --config {link}"
    text = link.read_text()
    link.unlink()
    link.write_text(text)
    assert "discards it" not in run(check, 0)
    link.write_text(f"{text}# edited")
    assert "discards it" in run(check, 0)
    layout.locate_record(link).unlink()  # release 0.5.0 writes none
    assert "discards it" not in run(check, 0)
