"""Fixtures that run `qkms cluster` against an in-memory node."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import structlog
from click.testing import CliRunner, Result

from qkms_client.cli.main import main
from qkms_client.testing import MemoryServer
from qkms_dev.cluster.waits import patient
from sdk_rigs.profile_files import write_profile

Line = Callable[..., Result]


@pytest.fixture(scope="module")
def server() -> Iterator[MemoryServer]:
    # The node runs in this process, where the commands' output is captured, so its log must not go there.
    structlog.configure(logger_factory=structlog.ReturnLoggerFactory())
    with MemoryServer(timeout_s=patient(15)) as running:
        yield running
    structlog.reset_defaults()


@pytest.fixture
def profile(server: MemoryServer, tmp_path: Path) -> Path:
    return write_profile(server.profile("admin"), tmp_path / "profile.toml")


@pytest.fixture
def qkms(profile: Path) -> Line:
    def run(*arguments: str) -> Result:
        return CliRunner().invoke(main, ["cluster", *arguments, "--profile", str(profile)])

    return run
