"""A development CA, and the same CA as a signing node loads it."""

from pathlib import Path

import pytest

from qkms.pki.authority import Authority
from qkms.pki.development import DevelopmentPki


@pytest.fixture
def authority(tmp_path: Path) -> DevelopmentPki:
    return DevelopmentPki(tmp_path / "pki")


@pytest.fixture
def ca(authority: DevelopmentPki, tmp_path: Path) -> Authority:
    (tmp_path / "pass").touch(mode=0o600)
    (tmp_path / "pass").write_bytes(b"a passphrase\n")
    authority.authority.save_key(tmp_path / "ca.key", b"a passphrase")
    return Authority.load(authority.certificate_path, tmp_path / "ca.key", tmp_path / "pass")
