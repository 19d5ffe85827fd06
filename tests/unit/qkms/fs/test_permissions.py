"""Which modes a file with a secret may have, and who owns what root creates."""

import os
from contextlib import suppress
from pathlib import Path

import pytest

from qkms.fs.atomic import replace_durably
from qkms.fs.permissions import describe_exposure, keep_owner


@pytest.mark.parametrize(
    ("owner", "mode", "safe"),
    [
        ("me", 0o600, True),
        ("me", 0o400, True),
        ("me", 0o640, False),
        ("me", 0o604, False),
        ("root", 0o640, True),
        ("root", 0o440, True),
        ("root", 0o660, False),
        ("root", 0o644, False),
    ],
)
def test_only_the_owner_and_readers_of_roots_files_have_access(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, owner: str, mode: int, safe: bool
) -> None:
    path = tmp_path / "secret"
    path.touch()
    path.chmod(mode)
    seen = os.stat_result((path.stat().st_mode, 0, 0, 1, 0 if owner == "root" else 1000, 0, 0, 0, 0, 0))
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    monkeypatch.setattr(Path, "stat", lambda _: seen)
    assert (describe_exposure(path) == "") is safe


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
def test_only_new_files_go_to_the_folders_owner(tmp_path):
    folder = tmp_path / "data"
    outside = tmp_path / "outside"
    user = 65532
    for each in (folder, outside):
        each.mkdir()
        for name in ("old", "replaced"):
            (each / name).touch()
    for path in (folder, folder / "replaced"):
        os.chown(path, user, user)
    with suppress(LookupError), keep_owner(folder):
        (folder / "inner").mkdir()
        (folder / "inner" / "new").touch()
        replace_durably(folder / "replaced", b"")
        (folder / "linked folder").symlink_to(outside)
        (folder / "linked file").symlink_to(outside / "old")
        (folder / "hard link").hardlink_to(outside / "replaced")
        raise LookupError
    given = {path.relative_to(tmp_path).as_posix() for path in tmp_path.rglob("*") if path.stat().st_uid == user}
    assert given == {"data", "data/inner", "data/inner/new", "data/replaced"}


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
def test_owner_gains_nothing_by_renaming_meanwhile(tmp_path, monkeypatch):
    folder = tmp_path / "data"
    moved = tmp_path / "moved"
    outside = tmp_path / "outside"
    user = 65532
    for each in (folder, outside):
        each.mkdir()
        (each / "secret").touch()
    os.chown(folder, user, user)
    walk = os.fwalk

    def restore_then_walk(*args, **options):
        folder.unlink()
        moved.rename(folder)
        return walk(*args, **options)

    with keep_owner(folder):
        (folder / "secret").rename(folder / "renamed")
        folder.rename(moved)
        folder.symlink_to(outside)
        monkeypatch.setattr(os, "fwalk", restore_then_walk)
    assert [path.stat().st_uid for path in (outside / "secret", folder / "renamed")] == [0, 0]
