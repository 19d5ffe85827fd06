"""One process at a time locks a folder, and the lock file stays usable for the folder's owner."""

import os

import pytest

from qkms.fs.lock import FolderInUse, is_locked, lock_folder, locked_folder

USER = 65532
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")


def test_lock_is_exclusive_until_released(tmp_path):
    folder = tmp_path / "new" / "data"
    with locked_folder(folder):
        assert is_locked(folder)
        with pytest.raises(FolderInUse), locked_folder(folder):
            pass
    assert not is_locked(folder)
    with locked_folder(folder):
        pass


def test_caller_chooses_the_error(tmp_path):
    class JournalInUse(FolderInUse):
        pass

    with locked_folder(tmp_path), pytest.raises(JournalInUse, match="is in use by another process"):
        lock_folder(tmp_path, JournalInUse)


def test_is_locked_creates_nothing(tmp_path):
    assert not is_locked(tmp_path)
    assert not is_locked(tmp_path / "missing")
    assert list(tmp_path.iterdir()) == []


@as_root
def test_lock_file_created_by_root_belongs_to_the_folders_owner(tmp_path):
    os.chown(tmp_path, USER, USER)
    with locked_folder(tmp_path):
        status = (tmp_path / "lock").stat()
    assert (status.st_uid, status.st_gid) == (USER, USER)


@as_root
def test_target_of_a_linked_lock_file_keeps_its_owner(tmp_path):
    folder = tmp_path / "data"
    target = tmp_path / "target"
    folder.mkdir()
    os.chown(folder, USER, USER)
    target.touch()
    (folder / "lock").symlink_to(target)
    with locked_folder(folder):
        assert target.stat().st_uid == 0
