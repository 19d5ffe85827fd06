"""No writer replaces a symbolic link, a pipe or a device."""

import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from qkms.fs.atomic import replace_durably, write_durably
from qkms_client.age.replacing import open_replacement
from qkms_client.agent.file import FileTarget
from qkms_client.agent.target import TargetFailed
from qkms_client.cli.files.output_files import replace_file
from qkms_node.consensus.model.files import DiskFault, store

REFUSALS = (OSError, TargetFailed, DiskFault)


def stream(path, content):
    with open_replacement(path) as file:
        file.write(content)


WRITERS = {
    "write_durably": write_durably,
    "replace_durably": replace_durably,
    "SDK": stream,
    "commands": lambda path, content: replace_file(path, content.decode()),
    "agent": lambda path, content: FileTarget(path, "raw").install(SimpleNamespace(key=content)),
    "consensus": store,
}


@pytest.fixture(params=WRITERS)
def write(request):
    return WRITERS[request.param]


@pytest.mark.parametrize("exists", [True, False])
def test_links_are_written_through(write, tmp_path, exists):
    (tmp_path / "version").mkdir()
    first = tmp_path / "first"
    second = tmp_path / "version/second"
    destination = tmp_path / "version/file"
    first.symlink_to("version/second")
    second.symlink_to("file")
    if exists:
        destination.write_bytes(b"old")
    write(first, b"new")
    assert (first.is_symlink(), second.is_symlink(), destination.read_bytes()) == (True, True, b"new")


@pytest.mark.parametrize("name", ["pipe", "link"])
def test_pipes_are_refused(write, tmp_path, name):
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / "link").symlink_to("pipe")
    with pytest.raises(REFUSALS, match="is a pipe"):
        write(tmp_path / name, b"new")
    assert {path.name: path.is_fifo() for path in tmp_path.iterdir()} == {"pipe": True, "link": True}


def test_descriptor_of_a_redirected_output_is_refused(write, tmp_path):
    (tmp_path / "log").write_bytes(b"old")
    with (tmp_path / "log").open("ab") as log, pytest.raises(REFUSALS, match="name a regular file"):
        write(Path(f"/dev/fd/{log.fileno()}"), b"new")
    assert (tmp_path / "log").read_bytes() == b"old"


def test_loop_is_refused(write, tmp_path):
    (tmp_path / "link").symlink_to("link")
    with pytest.raises(REFUSALS, match="symbolic links"):
        write(tmp_path / "link", b"new")


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
@pytest.mark.parametrize("name", ["own", "foreign"])
def test_link_of_another_user_is_refused(write, tmp_path, name):
    (tmp_path / "own").symlink_to("foreign")
    (tmp_path / "foreign").symlink_to("destination")
    os.lchown(tmp_path / "foreign", 65532, 65532)
    with pytest.raises(REFUSALS, match="link of another user"):
        write(tmp_path / name, b"new")
    assert {path.name: path.is_symlink() for path in tmp_path.iterdir()} == {"own": True, "foreign": True}


def test_link_at_the_temporary_name_is_not_followed(tmp_path):
    (tmp_path / "key.new").symlink_to("elsewhere")
    replace_durably(tmp_path / "key", b"new")
    assert {path.name: path.is_symlink() for path in tmp_path.iterdir()} == {"key": False}
