"""Fixtures that run `qkms` as the operator of a fresh in-memory node."""

from collections.abc import Iterator
from pathlib import Path

import pytest
import structlog.testing
from click.testing import CliRunner, Result

from qkms_client.cli.main import main
from qkms_client.testing import MemoryServer
from qkms_dev.cluster.waits import patient
from sdk_rigs.profile_files import write_profile

PASSPHRASE = b"a passphrase of the test"


@pytest.fixture
def server() -> Iterator[MemoryServer]:
    # The node runs in this process, where the commands' output is captured, so its log must not go there.
    with structlog.testing.capture_logs(), MemoryServer(timeout_s=patient(2)) as running:
        yield running


class Line:
    """Runs the command line as an operator."""

    def __init__(self, server: MemoryServer, folder: Path) -> None:
        self._profile = write_profile(server.profile("operator"), folder / "profile.toml")

    def __call__(self, *arguments: str, data: bytes | str = b"", code: int = 0) -> Result:
        done = CliRunner().invoke(main, arguments, input=data, env={"QKMS_PROFILE": str(self._profile)})
        assert done.exit_code == code, done.output
        return done


@pytest.fixture
def qkms(server: MemoryServer, tmp_path: Path) -> Line:
    return Line(server, tmp_path)
