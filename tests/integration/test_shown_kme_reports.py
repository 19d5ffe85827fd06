"""The offline commands of `qkms-kme` print what the guides show."""

import pytest

from deployments.installed_programs import BIN
from runbooks.documented_commands import ROOT
from runbooks.walkthrough import Shell, read_blocks, split_commands

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    "section", [("qkd/planning.md", "Planning a QKD network"), ("qkd/bb84.md", "Simulating BB84")]
)
def test_the_first_command_of_a_page(tmp_path, section):
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    shell = Shell(tmp_path, BIN)
    shell.run(split_commands(*read_blocks(*section))[0])
    shell.require_shown(*section)


def test_the_map_of_a_topology(tmp_path):
    shell = Shell(tmp_path, BIN)
    shell.run("qkms-kme example witness > witness.toml && qkms-kme map witness.toml")
    shell.require_shown("operate/topology-file.md", "Simulated KMEs")
