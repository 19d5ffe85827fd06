"""Rewrapping sealed files, with the SDK and the command line."""

import errno
import io
import json
import os
import shutil
import struct
from datetime import timedelta

import pytest

from basics.unique_keys import create_key
from one_node.data_loss import LosableServer
from qkms import system
from qkms_client import FileRecipient, RewrappedFile
from qkms_client import errors as e
from qkms_client.age.header import read_header
from qkms_client.age.payload import CHUNK
from qkms_client.cli.age_plugin import recipient
from qkms_client.cli.files import sealed_files
from qkms_client.cli.printing import failure
from qkms_client.testing import MemoryServer
from qkms_client.types.access import Rule
from sdk_rigs.age_files import build_file, opened, sealed, wrap

pytestmark = [pytest.mark.node, pytest.mark.slow]

PLAIN = os.urandom(2 * CHUNK + 5)


@pytest.fixture
def old(kms, key, tmp_path):
    """A file under version 1 of a key that has been rotated since."""
    path = tmp_path / "dump.age"
    path.write_bytes(sealed(kms, PLAIN, key))
    kms.rotate_key(key)
    return path


def versions(kms, path):
    return [each.version for each in kms.inspect_file(path).recipients]


def read_folder(folder):
    return {path.name: path.read_bytes() for path in folder.iterdir()}


@pytest.mark.parametrize("armor", [False, True])
def test_a_rewrapped_file_outlives_its_old_version(kms, key, tmp_path, armor):
    path = tmp_path / ("n" * 255)
    before = sealed(kms, PLAIN, key, armor=armor)
    path.write_bytes(before)
    kms.rotate_key(key)
    assert kms.rewrap_file(key, path) == RewrappedFile(f"keys/{key}", 2, 1, True)
    kms.destroy_version(key, 1, grace=timedelta(0))
    after = path.read_bytes()
    assert opened(kms, after) == PLAIN
    assert kms.inspect_file(path).armored == armor
    assert read_header(io.BytesIO(after))[1].read() == read_header(io.BytesIO(before))[1].read()


async def test_async_client_rewraps_and_inspects(server, key, old):
    async with server.async_client("backups") as client:
        assert (await client.rewrap_file(key, old)).changed
        assert (await client.inspect_file(old)).recipients == (FileRecipient(f"keys/{key}", 2),)


def test_a_current_file_is_not_written_but_can_be_copied(kms, key, old):
    kms.rewrap_file(key, old)
    before = old.stat()
    assert kms.rewrap_file(key, old) == RewrappedFile(f"keys/{key}", 2, 2, False)
    assert not kms.rewrap_file(key, old, str(old)).changed
    assert (old.stat().st_ino, old.stat().st_ctime_ns) == (before.st_ino, before.st_ctime_ns)
    kms.rewrap_file(key, old, copy := io.BytesIO())
    assert copy.getvalue() == old.read_bytes()


def test_a_target_leaves_the_source(kms, key, old, tmp_path):
    kms.rewrap_file(key, old, tmp_path / "new")
    assert (versions(kms, old), versions(kms, tmp_path / "new")) == ([1], [2])
    with pytest.raises(ValueError, match="pass a target"):
        kms.rewrap_file(key, io.BytesIO(old.read_bytes()))


@pytest.mark.skipif(shutil.which("age") is None, reason="needs age: make test-tools")
def test_other_recipients_still_open_the_file(kms, key, age, identity, tmp_path):
    path = tmp_path / "dump.age"
    age("-r", identity[1], "-r", recipient(key), "-r", recipient("backups"), "-o", path, data=PLAIN)
    kms.rotate_key(key)
    kms.rewrap_file(key, path)
    assert (versions(kms, path), kms.inspect_file(path).others) == ([2, 1], ("X25519",))
    assert age("-d", "-i", identity[0], path).stdout == PLAIN
    kms.disable_key(key)
    assert opened(kms, path.read_bytes()) == PLAIN


@pytest.mark.parametrize("to", [None, "backups"])
def test_the_stanza_of_another_cluster_with_the_same_key_name_stays(kms, abroad, key, tmp_path, to):
    abroad.create_key(key)
    path = tmp_path / "dump.age"
    path.write_bytes(build_file(wrap(abroad, key), wrap(kms, key)))
    kms.rotate_key(key)
    [reason] = kms.rewrap_file(key, path, to=to).kept
    assert "CIPHERTEXT_REJECTED" in reason
    kms.destroy_version(key, 1, grace=timedelta(0))
    assert opened(abroad, path.read_bytes()) == opened(kms, path.read_bytes()) == b"plain"


def test_a_file_of_another_cluster_is_not_current_by_its_version_number(kms, abroad, key, tmp_path):
    abroad.create_key(key)
    abroad.seal_file(key, io.BytesIO(), tmp_path / "dump.age")
    with pytest.raises(e.CiphertextRejected):
        kms.rewrap_file(key, tmp_path / "dump.age")


def test_files_are_counted_and_rewrapped_after_a_restore(tmp_path):
    kept = tmp_path / "kept.age"
    lost = tmp_path / "lost.age"
    with LosableServer() as server:
        with server.client("operator") as kms:
            kms.seal_file(kms.create_key("backups"), io.BytesIO(PLAIN), kept)
            backup = server.back_up()
            kms.rotate_key("backups")
            kms.seal_file("backups", io.BytesIO(PLAIN), lost)
        server.lose_data()
        server.restore(backup)
        with server.client("operator") as kms:
            kms.rotate_key("backups")
            result = kms.rewrap_file("backups", kept)
            assert versions(kms, kept) == [result.version] == [kms.get_key("backups").primary_version]
            assert result.version > 2**16
            kms.destroy_version("backups", 1, grace=timedelta(0))
            assert opened(kms, kept.read_bytes()) == PLAIN
            with pytest.raises(e.VersionLost):
                kms.rewrap_file("backups", lost)


def test_a_file_moves_only_to_a_key_that_opens_it(kms, key, old):
    with pytest.raises(e.PermissionDenied):
        kms.rewrap_file(key, old, to=create_key(kms, prefix="denied"))
    assert kms.rewrap_file(key, old, to="backups") == RewrappedFile("keys/backups", 1, 1, True)
    assert not kms.rewrap_file(key, old, to="backups").changed
    kms.disable_key(key)
    assert opened(kms, old.read_bytes()) == PLAIN
    with pytest.raises(e.FileRejected, match="but under keys/backups"):
        kms.rewrap_file(key, old)


def test_the_context_is_needed_and_kept(kms, key, tmp_path):
    path = tmp_path / "dump.age"
    context = {"tenant": "acme"}
    path.write_bytes(sealed(kms, PLAIN, key, context=context))
    kms.rotate_key(key)
    with pytest.raises(e.CiphertextRejected):
        kms.rewrap_file(key, path)
    assert kms.rewrap_file(key, path, context=context).changed
    assert opened(kms, path.read_bytes(), context=context) == PLAIN


def test_rewrap_and_decrypt_are_the_only_permissions_needed(server, tmp_path):
    rules = [
        Rule(("keys.*", "crypto.encrypt", "crypto.rewrap"), keys=("*",)),
        Rule(("crypto.decrypt",), ("a",)),
    ]
    with MemoryServer(rules) as limited, limited.client("backups") as kms:
        for name in "ab":
            kms.create_key(name)
            kms.seal_file(name, io.BytesIO(), tmp_path / name)
            kms.rotate_key(name)
        assert kms.rewrap_file("a", tmp_path / "a").changed
        with pytest.raises(e.PermissionDenied, match=r"crypto\.decrypt"):
            kms.rewrap_file("b", tmp_path / "b")


def test_an_altered_header_gets_no_new_mac(kms, key, old):
    altered = old.read_bytes().replace(b"\n--- ", b"\n-> intruder\n\n--- ", 1)
    with pytest.raises(e.FileRejected, match="header of the file was altered"):
        kms.rewrap_file(key, io.BytesIO(altered), target := io.BytesIO())
    assert target.getvalue() == b""


def test_a_file_that_is_still_being_written_stays(kms, key, old, tmp_path):
    os.truncate(old, old.stat().st_size - 5 - 16)  # ends where a chunk ends
    before = read_folder(tmp_path)
    with pytest.raises(e.FileRejected, match="truncated"):
        kms.rewrap_file(key, old)
    assert read_folder(tmp_path) == before


def test_mode_owner_and_symbolic_links_stay(kms, key, old, tmp_path):
    owner = (12, 34) if os.geteuid() == 0 else (os.geteuid(), os.getegid())
    os.chown(old, *owner)
    old.chmod(0o440)
    (tmp_path / "latest").symlink_to(old.name)
    kms.rewrap_file(key, tmp_path / "latest")
    assert (tmp_path / "latest").is_symlink()
    assert versions(kms, old) == [2]
    assert (old.stat().st_uid, old.stat().st_gid, old.stat().st_mode & 0o7777) == (*owner, 0o440)


def test_extended_attributes_stay_and_the_folder_grants_no_new_access(kms, key, old, tmp_path):
    entries = [(1, 6, -1), (2, 4, 77), (4, 0, -1), (16, 4, -1), (32, 0, -1)]  # user 77 may read
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
    os.setxattr(tmp_path, "system.posix_acl_default", acl)
    os.setxattr(old, "user.origin", b"db-1")
    kms.rewrap_file(key, old)
    assert "system.posix_acl_access" not in os.listxattr(old)
    assert os.getxattr(old, "user.origin") == b"db-1"


def test_content_is_synced_before_the_rename_and_the_folder_after(kms, key, old, tmp_path, monkeypatch):
    synced = []
    sync = os.fsync

    def record(descriptor):
        synced.append((os.fstat(descriptor).st_ino, versions(kms, old)))
        sync(descriptor)

    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", record)
        kms.rewrap_file(key, old)
    ours = (old.stat().st_ino, tmp_path.stat().st_ino)  # the node syncs its audit log
    assert [each for each in synced if each[0] in ours] == [(ours[0], [1]), (ours[1], [2])]


@pytest.mark.parametrize("error", [OSError(errno.ENOSPC, "full"), KeyboardInterrupt()], ids=["full", "interrupt"])
def test_a_failure_while_writing_leaves_only_the_old_file(kms, key, old, tmp_path, error):
    def fail(_):
        raise error

    before = read_folder(tmp_path)
    with pytest.raises(type(error)):
        kms.rewrap_file(key, old, done=fail)
    assert read_folder(tmp_path) == before


def test_a_concurrent_change_is_not_overwritten(kms, key, old, tmp_path):
    def replace(_):
        (tmp_path / "next").write_bytes(b"newer")
        (tmp_path / "next").replace(old)

    with old.open("rb") as other:
        system.lock(other.fileno())
        with pytest.raises(OSError, match="locked by another process"):
            kms.rewrap_file(key, old)
    with pytest.raises(OSError, match="changed by another process"):
        kms.rewrap_file(key, old, done=replace)
    assert read_folder(tmp_path) == {old.name: b"newer"}


def test_commands_count_and_rewrap_a_folder(kms, key, old, qkms, tmp_path):
    (tmp_path / "deep").mkdir()
    shutil.copy(old, "deep/no-suffix")
    (tmp_path / "deep/current.age").write_bytes(sealed(kms, b"", key, armor=True))
    (tmp_path / "other.age").write_bytes(sealed(kms, b""))
    (tmp_path / "notes.txt").write_text("not sealed")
    (tmp_path / "away").symlink_to(__file__)
    (tmp_path / "latest").symlink_to(old.name)
    os.mkfifo("pipe")

    def count():
        shown = json.loads(qkms("inspect-file . deep --json --profile absent").stdout)
        return {each["version"]: each["files"] for each in shown["versions"] if each["key"] == f"keys/{key}"}

    assert count() == {1: 2, 2: 1}
    assert ["deep/no-suffix", f"keys/{key}", "1", "-"] in map(
        str.split, qkms("inspect-file . --list").stdout.splitlines()
    )
    done = qkms(f"rewrap-file {key} . --json")
    shown = json.loads(done.stdout)
    assert [shown[name] for name in ("total", "done", "changed", "ignored", "failed")] == [3, 3, 2, 2, []]
    assert not done.stderr
    assert count() == {2: 3}
    assert "3 of 3 files: 0 rewrapped, 3 already current" in qkms(f"rewrap-file {key} .").stderr


@pytest.mark.parametrize(
    "arguments",
    [".", "empty", ". --to backups", "moved.age --to backups", "moved.age --to backups --out -", "none --out -"],
)
def test_a_mistyped_key_fails(kms, old, qkms, tmp_path, arguments):
    (tmp_path / "empty").mkdir()
    (tmp_path / "none").touch()
    (tmp_path / "moved.age").write_bytes(sealed(kms, b""))
    done = qkms(f"rewrap-file typo {arguments}", code=failure.REFUSED)
    assert "there is no key keys/typo" in done.stderr
    assert not done.stdout


def test_a_mistyped_key_is_not_taken_for_one_that_the_file_has_left(kms, key, tmp_path):
    path = tmp_path / "dump.age"
    path.write_bytes(sealed(kms, b"", [key, "backups", create_key(kms)]))
    with pytest.raises(e.KeyNotFound):
        kms.rewrap_file("typo", path, to="backups")
    assert kms.rewrap_file(key, path, to="backups").changed
    kms.disable_key(key)
    assert not kms.rewrap_file(key, path, to="backups").changed


def test_a_folder_with_only_other_keys_fails_but_an_empty_one_warns(key, old, qkms):
    done = qkms("rewrap-file backups .", code=failure.REFUSED)
    assert f"no file is encrypted under keys/backups, but under keys/{key}" in done.stderr
    old.unlink()
    assert "warning: no file is encrypted under keys/backups" in qkms("rewrap-file backups .").stderr


def test_a_key_is_checked_without_permission_to_read_it(kms, qkms):
    key = create_key(kms, prefix="unread")
    with pytest.raises(e.PermissionDenied):
        kms.get_key(key)
    for arguments in (".", "- --out -"):
        qkms(f"rewrap-file {key} {arguments}")
        assert "KEY_NOT_FOUND" in qkms(f"rewrap-file unread-typo {arguments}", code=failure.REFUSED).stderr


def test_an_empty_sealed_file_is_not_taken_for_no_lines(key, qkms, tmp_path):
    (tmp_path / "dump.age").touch()
    assert "FILE_REJECTED" in qkms(f"rewrap-file {key} dump.age --out new", code=failure.REFUSED).stderr
    assert not (tmp_path / "new").exists()


@pytest.mark.parametrize("source", ["lines", "-"])
def test_resuming_with_a_shorter_input_fails(key, qkms, tmp_path, source):
    line = qkms(f"encrypt {key} --base64").stdout_bytes
    (tmp_path / "lines").write_bytes(line)
    (tmp_path / "new").write_bytes(2 * line)
    done = qkms(f"rewrap-file {key} {source} --out new --resume", data=line, code=failure.USAGE)
    assert "has 1 line, but the output already has 2" in done.stderr
    assert (tmp_path / "new").read_bytes() == 2 * line


@pytest.mark.parametrize("is_text", [True, False])
def test_resuming_keeps_an_unrelated_file(key, qkms, tmp_path, is_text):
    (tmp_path / "lines").write_bytes(qkms(f"encrypt {key} --base64").stdout_bytes)
    content = b"my notes" if is_text else qkms(f"encrypt {key} --base64 --context other=1").stdout_bytes
    (tmp_path / "other").write_bytes(content)
    assert "--resume keeps" in qkms(f"rewrap-file {key} lines --out other --resume", code=failure.USAGE).stderr
    assert (tmp_path / "other").read_bytes() == content


def test_a_file_that_is_renamed_during_the_search_is_not_passed_over(key, old, qkms, monkeypatch):
    partial = shutil.copy(old, old.with_name("next.partial"))
    monkeypatch.setattr(sealed_files.Progress, "report", lambda *_: partial.rename("next.age"))
    assert "next.partial: FILE_ERROR" in qkms("inspect-file .", code=failure.SOME_FAILED).stderr


@pytest.mark.parametrize("target", ["", "dump.age", "unmounted"])
def test_a_link_that_may_hide_encrypted_files_fails_the_command(
    kms, key, old, qkms, tmp_path, tmp_path_factory, target
):
    archive = tmp_path_factory.mktemp("archive")
    shutil.copy(old, archive)
    (tmp_path / "2024").symlink_to(archive / target)
    for command in ("inspect-file", f"rewrap-file {key}"):
        done = qkms(f"{command} . --json", code=failure.SOME_FAILED)
        assert json.loads(done.stdout)["links_not_followed"] == ["2024"]
        assert "2024: FILE_ERROR: a symbolic link to another place" in done.stderr
    assert versions(kms, old) == [2]
    assert versions(kms, archive / "dump.age") == [1]
    if target != "unmounted":
        assert json.loads(qkms(f"rewrap-file {key} . 2024 --json").stdout)["links_not_followed"] == []


@pytest.mark.parametrize("by_sdk", [False, True])
def test_rewrapped_files_keep_their_times(kms, key, qkms, tmp_path, by_sdk):
    days = {tmp_path / f"day-{day}.age": (1_700_000_000 + day * 86_400) * 10**9 + 100 for day in range(1, 11)}
    for path, time_ns in days.items():
        if path.name == "day-8.age":
            kms.rotate_key(key)
        path.write_bytes(sealed(kms, b"dump", key))
        os.utime(path, ns=(0, time_ns))
    for path in days:
        kms.rewrap_file(key, path) if by_sdk else qkms(f"rewrap-file {key} {path.name}")
    assert [versions(kms, path) for path in days] == [[2]] * 10
    assert {path: path.stat().st_mtime_ns for path in days} == days


@pytest.mark.parametrize("armor", [False, True])
def test_each_rewrap_makes_the_file_a_little_longer(kms, key, tmp_path, armor):
    path = tmp_path / "dump.age"
    path.write_bytes(sealed(kms, b"dump", key, armor=armor))
    short = kms.create_key(f"s{armor:d}").key_id
    sizes = [path.stat().st_size]
    for old_key, new_key in [(key, key), (key, short), *[(short, short)] * 20]:
        kms.rotate_key(new_key)
        kms.rewrap_file(old_key, path, to=new_key)
        sizes.append(path.stat().st_size)
    assert sizes == sorted(set(sizes))
    assert sizes[-1] < sizes[0] + 200
    assert kms.inspect_file(path).others == ()
    assert opened(kms, path.read_bytes()) == b"dump"


def test_armor_with_carriage_returns_never_keeps_its_size(kms, key, tmp_path):
    files = {
        tmp_path / str(lines): sealed(kms, bytes(48 * lines), key, armor=True).replace(b"\n", b"\r\n")
        for lines in range(30)
    }
    kms.rotate_key(key)
    for path, content in files.items():
        path.write_bytes(content)
        kms.rewrap_file(key, path)
        assert path.stat().st_size != len(content)
        assert opened(kms, path.read_bytes()) == opened(kms, content)


def test_command_continues_after_a_bad_file_but_not_without_the_cluster(server, kms, key, old, qkms, tmp_path):
    (tmp_path / "a.age").write_bytes(b"")
    (tmp_path / "b.age").write_bytes(old.read_bytes()[:-1])
    server.cut()
    try:
        assert "0 of 3 files" in qkms(f"rewrap-file {key} . --timeout 1", code=failure.UNAVAILABLE).stderr
    finally:
        server.heal()
    shown = json.loads(qkms(f"rewrap-file {key} . --json", code=failure.SOME_FAILED).stdout)
    assert {each["path"]: each["reason"] for each in shown["failed"]} == dict.fromkeys(
        ("a.age", "b.age"), "FILE_REJECTED"
    )
    assert versions(kms, old) == [2]
    assert "a.age: FILE_REJECTED" in qkms("inspect-file .", code=failure.SOME_FAILED).stderr


@pytest.mark.parametrize(("names", "warned"), [("dump.age", True), ("dump.age b", True), (".", False)])
def test_command_fails_for_hard_links_that_it_has_not_reached(key, old, qkms, names, warned):
    os.link(old, "b")
    os.link(old, "c")
    assert (
        "hard links" in qkms(f"rewrap-file {key} {names}", code=failure.SOME_FAILED if warned else 0).stderr
    ) == warned


def test_command_writes_a_copy_or_a_pipe(kms, key, old, qkms):
    qkms(f"rewrap-file {key} dump.age --out new")
    piped = qkms(f"rewrap-file {key} - --out - --json", data=old.read_bytes())
    assert json.loads(piped.stderr)["changed"] == 1
    assert [versions(kms, each) for each in (old, "new", io.BytesIO(piped.stdout_bytes))] == [[1], [2], [2]]


@pytest.mark.parametrize(
    ("arguments", "cause"),
    [
        ("dump.age --out dump.age", "already exists"),
        ("dump.age absent", "No such file"),
        ("dump.age --resume", "no --resume"),
        ("dump.age --aad x", "no --aad"),
        (". --out new", "one file"),
        ("-", "with --out"),
        ("lines", "need --out"),
        ("lines --out new --to backups", "--to"),
    ],
)
def test_wrong_usage_changes_nothing(key, old, qkms, tmp_path, arguments, cause):
    (tmp_path / "lines").write_text("AAAA\n")
    before = read_folder(tmp_path)
    assert cause in qkms(f"rewrap-file {key} {arguments}", code=failure.USAGE).stderr
    assert read_folder(tmp_path) == before


@pytest.mark.parametrize("command", ["retire", "destroy"])
def test_the_warning_about_data_at_rest_has_the_commands_that_save_it(kms, key, old, qkms, command):
    done = qkms(f"keys {command} {key} 1 --json")
    assert json.loads(done.stdout)
    for step in done.stderr.partition("to save them: ")[2].split("; "):
        qkms(step.removeprefix("qkms ").replace("FOLDER", "."))
    assert versions(kms, old) == [2]


def test_dated_folders_keep_their_times(kms, key, qkms, tmp_path):
    days = {tmp_path / f"2027-01-0{day}": 1_700_000_000 + day * 86_400 for day in range(1, 4)}
    for folder, time_s in days.items():
        folder.mkdir()
        (folder / "dump.age").write_bytes(sealed(kms, b"dump", key))
        for path in (folder / "dump.age", folder):
            os.utime(path, (0, time_s))
    kms.rotate_key(key)
    assert "3 rewrapped" in qkms(f"rewrap-file {key} .").stderr
    assert {folder: folder.stat().st_mtime for folder in days} == days
