"""Only "no such file" means that a file is absent."""

import errno
import os
import subprocess
import sys
from pathlib import Path

import pytest

from qkms.fs import lookup
from qkms.pki.authority import BUNDLE, Authority, AuthorityUnusable
from qkms_node.audit.segments import segments
from qkms_node.config.sections import NodeSection
from qkms_node.consensus.journal.newcomer import is_new
from qkms_node.consensus.journal.segments import segment_paths
from qkms_node.service.backups.folder import BackupFolder
from qkms_node.service.folder_identity import FolderIdentity

QUESTIONS = [lookup.exists, lookup.is_file, lookup.is_dir, lookup.is_symlink, lookup.list_folder]
SCRIPT = Path(__file__).parents[4] / "scripts/check_lookups.py"


def make_unreadable(path):
    """A link to itself fails even for root, and pathlib hides that error on every Python."""
    path.unlink(missing_ok=True)
    path.symlink_to(path.name)
    return path


@pytest.mark.parametrize("ask", QUESTIONS)
@pytest.mark.parametrize("name", ["missing", "file/below", "x" * 300], ids=["missing", "below a file", "long"])
def test_missing_file_is_absent(tmp_path, ask, name):
    (tmp_path / "file").touch()
    assert not ask(tmp_path / name)


@pytest.mark.parametrize(
    "ask", [*QUESTIONS, lookup.read_optional, is_new, segment_paths, lambda path: segments(path, "calls")]
)
def test_other_errors_are_raised(tmp_path, ask):
    path = make_unreadable(tmp_path / "mount") / "folder"
    with pytest.raises(OSError, match="mount/folder"):
        ask(path)
    assert not lookup.is_visible(path)


def test_tree_leaves_out_linked_folders_and_lost_and_found(tmp_path):
    for name in ("a/b/one.pem", "a/other.key", "lost+found/lost.pem", "two.pem"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    (tmp_path / "link").symlink_to("a")
    assert list(lookup.list_tree(tmp_path, "*.pem")) == [tmp_path / "a/b/one.pem", tmp_path / "two.pem"]


def test_unreadable_bundle_is_not_passed_over(tmp_path):
    Authority.create(tmp_path / "ca", "test CA")
    make_unreadable(tmp_path / "ca" / BUNDLE)
    with pytest.raises(AuthorityUnusable, match="cannot be read"):
        Authority.open(tmp_path / "ca")


def test_unreadable_mark_is_not_reported_as_another_folder(tmp_path):
    identity = FolderIdentity(tmp_path, NodeSection(id="node-1", data_dir=tmp_path / "data"))
    identity.require()
    make_unreadable(next(tmp_path.glob(".qkms-id-*")))
    with pytest.raises(OSError, match=os.strerror(errno.ELOOP)):
        identity.require()


def test_unreadable_backup_stops_retention_but_not_new_backups(tmp_path):
    folder = BackupFolder(tmp_path, "prod", NodeSection(id="node-1", data_dir=tmp_path / "data"))
    backup = make_unreadable(tmp_path / "prod-20260101T000000Z-r1-node-1.backup")
    assert folder.list_backups() == []
    with pytest.raises(OSError, match=backup.name):
        folder.list_backups(is_strict=True)


def test_lint_names_each_call_that_hides_errors(tmp_path):
    bad = ["path.exists()", "filter(Path.is_dir, paths)", "from os.path import isfile", "os.walk(a)", "a.glob(b)"]
    (tmp_path / "module.py").write_text("\n".join([*bad, "lookup.exists(path)", "os.walk(a, onerror=fail)"]))
    done = subprocess.run([sys.executable, SCRIPT, tmp_path], capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert sorted(int(line.split(":")[1]) for line in done.stdout.splitlines()) == [1, 2, 3, 4, 5]
