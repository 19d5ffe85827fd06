"""Programs load their code without garbage collections, and collect again afterwards."""

import gc
import sys

import pytest

from qkms.cli.loading import load_module


@pytest.fixture
def folder(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    yield tmp_path
    sys.modules.pop("loaded", None)


def test_nothing_is_collected_while_a_module_loads(folder):
    (folder / "loaded.py").write_text("import gc\nwas_collecting = gc.isenabled()\n")
    assert not load_module("loaded").was_collecting
    assert gc.isenabled()


def test_collections_resume_after_a_failure(folder):
    (folder / "loaded.py").write_text("raise ValueError\n")
    with pytest.raises(ValueError, match=r"^$"):
        load_module("loaded")
    assert gc.isenabled()
