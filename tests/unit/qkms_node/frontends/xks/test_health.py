"""The health that a node reports to AWS KMS and to load balancers agrees with what it can do."""

import errno
from functools import partial

import pytest

from basics.eventually import eventually
from protocols import frontend_node
from qkms_dev.cluster.ports import free_ports
from qkms_node.audit.chain_files import ChainFiles
from qkms_node.config.sections import AuditSection
from qkms_node.config.tls import XksSection

pytestmark = pytest.mark.node


async def observe(node):
    """Returns the node's status, after checking that ping and Encrypt agree with it."""
    encrypted = await node.xks("keys/archive/encrypt", encryptionAlgorithm="AES_GCM", plaintext="")
    health = await node.xks("health")
    ping = await node.plain.get(node.url("xks", "ping"))
    assert health.status_code == ping.status_code == encrypted.status_code
    return health.json().get("errorName") or health.json()["ekmFleetDetails"][0]["healthStatus"]


def seal(node, patch):
    node.node.roots().seal()


def lose_root(node, patch):
    patch.setattr(node.node.roots(), "_roots", {})


def lose_quorum(node, patch, seconds=0):
    node.node.replica.cut()
    node.node.replica._cut_s -= seconds


def fill_disk(node, patch):
    def fail(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    patch.setattr(ChainFiles, "write", fail)


@pytest.mark.parametrize(
    ("fault", "expected"),
    [
        (seal, "DependencyTimeoutException"),
        (lose_root, "DependencyTimeoutException"),
        (lose_quorum, "DEGRADED"),
        (partial(lose_quorum, seconds=3_600), "DependencyTimeoutException"),
        (fill_disk, "DependencyTimeoutException"),
    ],
)
async def test_health_follows_a_fault(tmp_path, fault, expected):
    async with frontend_node.frontend_node(tmp_path) as node:
        await node.admin.create_key("archive")
        assert (await node.xks("health")).json()["ekmFleetDetails"][0]["healthStatus"] == "ACTIVE"
        with pytest.MonkeyPatch.context() as patch:
            fault(node, patch)
            assert await observe(node) == expected


async def test_a_node_that_serves_without_its_audit_is_degraded(tmp_path, monkeypatch):
    async with frontend_node.frontend_node(tmp_path, audit=AuditSection(on_failure="warn")) as node:
        await node.admin.create_key("archive")
        fill_disk(node, monkeypatch)

        async def is_degraded():  # with "warn", a call does not wait until its record has failed
            return await observe(node) == "DEGRADED"

        await eventually(is_degraded)


async def test_ping_listen_serves_nothing_else(tmp_path, monkeypatch):
    [port] = free_ports(1)
    monkeypatch.setattr(frontend_node, "XksSection", partial(XksSection, ping_listen=f"127.0.0.1:{port}"))
    async with frontend_node.frontend_node(tmp_path) as node:

        async def send(method, path):
            return (await node.plain.request(method, f"http://127.0.0.1:{port}/{path}")).status_code

        assert [await send(method, "ping") for method in ("GET", "HEAD", "POST")] == [200, 200, 405]
        assert await send("POST", "kms/xks/v1/health") == 404
        seal(node, monkeypatch)
        assert await send("GET", "ping") == 503
