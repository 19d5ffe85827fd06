"""Fixtures: networks of real KME processes, and a single scripted KME."""

from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from kmes.certificates import TestAuthority
from kmes.kme_network import KmeNetwork, kme_host
from kmes.scripted_kme import ScriptedKme, scripted_kme
from qkms_dev.cluster.waits import patient
from qkms_qkd.http import connection_faults


@pytest.fixture(scope="session", autouse=True)
def _kme_host() -> Iterator[None]:
    """Ends the process that forks KMEs, if a test has started it."""
    yield
    if kme_host.cache_info().currsize:
        kme_host().close()


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[KmeNetwork]:
    """Two running KMEs connected by a 25 km link, with a store of 200 keys."""
    network = KmeNetwork(tmp_path, 2)
    try:
        network.start()
        yield network
    finally:
        network.stop_all()


@pytest.fixture(scope="module")
def quiet_pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KmeNetwork]:
    """Like `pair`, but one per module, for tests that leave it unchanged."""
    network = KmeNetwork(tmp_path_factory.mktemp("pair"), 2)
    try:
        network.start()
        network.wait_stored("kme-1", "kme-2", 100)
        yield network
    finally:
        network.stop_all()


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> TestAuthority:
    """A separate CA for each module."""
    return TestAuthority(tmp_path_factory.mktemp("pki"))


@pytest.fixture
def time_to_refuse(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets the client wait longer for a KME that is about to refuse its certificate."""
    monkeypatch.setattr(connection_faults, "_PROBE_S", patient(1.0))
    monkeypatch.setattr(connection_faults, "_CONNECT_S", patient(5.0))


@pytest.fixture
async def kme(authority: TestAuthority) -> AsyncIterator[ScriptedKme]:
    """A KME whose answers the test sets."""
    async with scripted_kme(authority) as scripted:
        yield scripted
