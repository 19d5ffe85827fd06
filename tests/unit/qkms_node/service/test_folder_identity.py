"""A node does not take the bare mount point for a folder that it could not mark."""

import errno
import os
from types import SimpleNamespace

import pytest

from qkms_node.service import folder_identity
from qkms_node.service.folder_identity import FolderIdentity, FolderUnknown


def test_a_mount_that_refused_the_mark_is_not_adopted_while_it_is_unmounted(tmp_path, monkeypatch):
    def refuse(*_):
        raise OSError(errno.EIO, "wrong credentials")

    (folder := tmp_path / "bucket").mkdir()
    identity = FolderIdentity(folder, SimpleNamespace(id="node-1", data_dir=tmp_path / "data"))
    with monkeypatch.context() as patch:
        patch.setattr(os.path, "ismount", lambda _: True)
        patch.setattr(folder_identity, "write_temporary", refuse)
        with pytest.raises(OSError, match="wrong credentials"):
            identity.require()

    with pytest.raises(FolderUnknown, match="unmounted"):
        identity.require()
    assert not list(folder.iterdir())

    monkeypatch.setattr(os.path, "ismount", lambda _: True)
    identity.require()
    assert len(list(folder.iterdir())) == 1
