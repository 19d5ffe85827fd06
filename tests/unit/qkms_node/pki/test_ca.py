"""A signing node loads the CA's files, and follows their changes."""

from pathlib import Path

import pytest
from structlog.testing import capture_logs

from qkms.pki.authority import Authority, AuthorityUnusable
from qkms.pki.development import DevelopmentPki, Material
from qkms_node.config.sections import CaSection
from qkms_node.pki.node_ca import NodeCa


def load_ca(certificate, key, passphrase):
    paths = Material(certificate, key.with_name("node.pem"), key.with_name("node.key"))
    return NodeCa(paths, CaSection(key_file=key, passphrase_file=passphrase))


def test_an_unencrypted_or_readable_ca_key_is_refused(
    ca: Authority, authority: DevelopmentPki, tmp_path: Path
) -> None:
    passphrase = tmp_path / "pass"

    def opened(key: Path) -> None:
        load_ca(authority.certificate_path, key, passphrase)

    with pytest.raises(AuthorityUnusable, match="is not encrypted"):
        opened(authority.key_path)
    with pytest.raises(AuthorityUnusable, match="cannot be read"):
        opened(tmp_path / "gone")
    other = DevelopmentPki(tmp_path / "other")
    other.authority.save_key(tmp_path / "other.key", b"a passphrase")
    with pytest.raises(AuthorityUnusable, match="is not the key of"):
        opened(tmp_path / "other.key")
    passphrase.write_bytes(b"another")
    with pytest.raises(AuthorityUnusable, match="cannot be decrypted"):
        opened(tmp_path / "ca.key")
    passphrase.chmod(0o644)
    with pytest.raises(AuthorityUnusable, match="set it to 0600"):
        opened(tmp_path / "ca.key")


def test_previous_ca_signs_until_the_replaced_files_match(tmp_path: Path) -> None:
    old, new = (Authority.create(tmp_path / name, name) for name in ("old", "new"))
    names = ("ca.pem", "ca.key", "ca.passphrase")
    ca = load_ca(*(tmp_path / "old" / name for name in names))
    with capture_logs() as logs:
        for name in names:
            assert ca.get_current().certificate == old.certificate
            (tmp_path / "new" / name).replace(tmp_path / "old" / name)
        assert ca.get_current().certificate == new.certificate
    assert [line["event"] for line in logs] == ["ca.unusable", "ca.unusable", "ca.reloaded"]
    assert logs[-1]["subject"] == "CN=new"
