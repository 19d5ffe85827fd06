"""Which modes a file with a secret may have."""

import os
from pathlib import Path

import pytest

from qkms.fs.secret_files import exposure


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
    assert (exposure(path) == "") is safe
