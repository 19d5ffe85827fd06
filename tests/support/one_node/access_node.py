"""Fixtures for tests of access rules: an in-memory node, its operator, and a service without permissions."""

import logging
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
import structlog
from click.testing import CliRunner, Result

from qkms_client.cli.main import main
from qkms_client.testing import MemoryServer
from qkms_dev.cluster.waits import patient
from qkms_node.config import sections
from sdk_rigs.either_client import Sdk
from sdk_rigs.profile_files import write_profile

OPERATOR = "spiffe://qkms.dev/service/operator"
REPORT = "spiffe://qkms.dev/service/report"


@pytest.fixture(scope="module")
def server() -> Iterator[MemoryServer]:
    operator = sections.Rule(principals=(OPERATOR,), actions=("*",), keys=("*",))
    # The node runs in this process, where the commands' output is captured, so its log must not go there.
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL))
    with MemoryServer((operator,), timeout_s=patient(15)) as running:
        yield running
    structlog.reset_defaults()


@pytest.fixture
async def operator(server: MemoryServer, kind: str) -> AsyncIterator[Sdk]:
    made = Sdk(server.profile("operator"), kind)
    yield made
    await made.close()


@pytest.fixture
async def payments(server: MemoryServer, kind: str) -> AsyncIterator[Sdk]:
    made = Sdk(server.profile("payments"), kind)
    yield made
    await made.close()


@pytest.fixture
def name() -> str:
    return f"n-{uuid4().hex[:12]}"


async def all_of(sdk: Sdk, method: str, *args: Any, **options: Any) -> list[Any]:
    found = getattr(sdk.client, method)(*args, **options)
    return [each async for each in found] if hasattr(found, "__aiter__") else list(found)


class Line:
    """Runs the command line as the operator."""

    def __init__(self, server: MemoryServer, folder: Path) -> None:
        self._profile = write_profile(server.profile("operator"), folder / "profile.toml")

    def __call__(self, *arguments: str) -> Result:
        return CliRunner().invoke(main, arguments, env={"QKMS_PROFILE": str(self._profile)})
