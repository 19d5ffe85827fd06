"""The version number has one source, pyproject.toml, and the newest notes are about it."""

import re
import tomllib
from importlib.metadata import version
from pathlib import Path

import pytest

from qkms_client.testing import MemoryServer
from qkms_node.ledger.members.cluster_version import SUPPORTED

ROOT = Path(__file__).parents[2]


def test_the_changelog_begins_with_this_version() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    newest = re.findall(r"^## (\S+)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)[0]
    assert project["version"] == version("qkms")
    assert newest == project["version"].removesuffix("-dev")


def test_the_table_of_releases_has_the_cluster_version_of_this_one() -> None:
    release = version("qkms").removesuffix("-dev")
    assert re.search(
        rf"(?m)^\| {release} \|[^|]*\| {SUPPORTED} \|", (ROOT / "docs/operate/upgrade.md").read_text()
    )


@pytest.mark.parametrize("page", ["CHANGELOG.md", "docs/operate/upgrade.md"])
def test_only_work_in_progress_calls_itself_unreleased(page):
    text = (ROOT / page).read_text()
    assert text.count("unreleased") == version("qkms").endswith("-dev")
    assert not re.search(r"(?m)^#.*unreleased", text), "a heading's anchor would change with the release"


@pytest.mark.node
def test_a_running_node_reports_its_own_release_after_another_is_installed(tmp_path, monkeypatch):
    running = version("qkms")
    with MemoryServer() as server, server.client("operator") as kms:
        (tmp_path / "qkms-99.0.dist-info").mkdir()
        (tmp_path / "qkms-99.0.dist-info/METADATA").write_text("Name: qkms\nVersion: 99.0\n")
        monkeypatch.syspath_prepend(tmp_path)
        assert version("qkms") == "99.0"
        assert kms.status().version == running
