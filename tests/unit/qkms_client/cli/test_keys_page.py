"""The commands of docs/develop/keys.md print on a terminal what the page shows."""

import asyncio
import shlex

import pytest
from click import testing

from one_node.local_node import local_node
from qkms_client import AsyncClient
from qkms_client.cli.main import main
from qkms_dev.cluster.waits import NotYet, wait_for
from runbooks.walkthrough import read_blocks, require_shown, split_commands
from sdk_rigs.profile_files import write_profile

pytestmark = [pytest.mark.node, pytest.mark.slow]

PAGE = "develop/keys.md"
SECTIONS = (
    "Create a key",
    "Take an inventory",
    "Choose an algorithm",
    "Rotate a key",
    "Publish the next version first",
    "Retire a version",
    "Replace a leaked version",
    "Import and export",
)


def type_line(line):
    def attempt():
        done = testing.CliRunner().invoke(main, shlex.split(line, comments=True)[1:])
        if "VERSION_NOT_VALIDATED" in done.output or ("--quiet" in line and "again after" in done.output):
            raise NotYet(done.output)
        assert done.exit_code == 0, done.output
        return done.output

    return wait_for(line, attempt, 30)


async def test_a_key_is_created_rotated_retired_and_imported(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("NO_COLOR", "1")
    monkeypatch.setattr(testing._NamedTextIOWrapper, "isatty", lambda stream: stream.name == "<stdout>")
    (tmp_path / "var").mkdir()
    (tmp_path / "README.md").write_text("a release")
    (tmp_path / "legacy.hex").write_text(bytes(range(32)).hex())
    async with local_node(tmp_path) as node:
        await node.node.wait_root()
        monkeypatch.setenv("QKMS_PROFILE", str(write_profile(node.profile(), tmp_path / "profile.toml")))
        for heading in SECTIONS:
            lines = split_commands("".join(read_blocks(PAGE, heading)))
            if heading == "Rotate a key":
                async with AsyncClient(node.profile()) as service:
                    await service.decrypt("payroll", await service.encrypt("payroll", b"a salary"))
                lines += split_commands(*read_blocks(PAGE, "Rotate a key automatically"))
            if heading == "Retire a version":
                lines.append(f"{lines[-1]} --quiet 1s")  # in place of a day
            require_shown(PAGE, heading, "".join([await asyncio.to_thread(type_line, line) for line in lines]))
