"""What clients of other protocols need."""

import tomllib

import pytest

from qkms_dev.cluster.frontends import write_endpoints_file


@pytest.fixture(scope="module")
def faces(lasting):
    """The content of `faces.toml`, by protocol."""
    cluster = lasting.cluster
    path = write_endpoints_file(cluster.layout, cluster.network, cluster.authority, lasting.operator)
    return tomllib.loads(path.read_text())
