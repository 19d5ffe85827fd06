"""The callers of a grpcio listener get the addresses of their connections."""

from unittest.mock import Mock

import pytest

from qkms_node.frontends.grpc.callers import Callers


@pytest.mark.parametrize(("host", "address"), [("ipv4:127.0.0.7", "127.0.0.7"), ("ipv6:%5B::1%5D", "::1")])
def test_the_connections_of_one_host_share_one_cached_caller(host, address):
    first, second = (
        Callers().identify(Mock(**{"peer.return_value": f"{host}:{port}"})) for port in (50_000, 50_001)
    )
    assert first.address == address
    assert second is first
