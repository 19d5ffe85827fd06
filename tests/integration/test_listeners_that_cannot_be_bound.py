"""A node or KME whose address is taken exits at once and names the address, without a stack trace."""

import socket
from collections.abc import Iterator

import pytest

from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.layout import open_layout

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.fixture(scope="module")
def prepared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster with one node that was never started."""
    with Cluster(open_layout(tmp_path_factory.mktemp("taken"), nodes=1)) as cluster:
        cluster.prepare()
        yield cluster


@pytest.mark.parametrize(
    ("member", "port"),
    [
        ("node-1", "raft"),
        ("node-1", "rpc"),
        ("node-1", "northbound_skip"),
        ("kme-1", "etsi014"),
        ("kme-1", "link"),
    ],
)
def test_a_taken_address_is_named(prepared: Cluster, member: str, port: str) -> None:
    number = getattr({**prepared.layout.node_ports, **prepared.layout.kme_ports}[member], port)
    process = prepared.member(member)
    with socket.create_server(("127.0.0.1", number)):
        process.start()
        assert process.wait_end() == 1
    last_words = process.tail(100)
    assert str(number) in last_words
    assert "Traceback" not in last_words
