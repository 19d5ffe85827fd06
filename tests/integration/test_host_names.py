"""A cluster forms under host names with an IPv4 and an IPv6 address, and on a machine without IPv6."""

import os
import shutil

import pytest

from deployments import unit_limits
from deployments.installed_programs import BIN
from networks import namespaces
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.waits import NotYet, patient
from runbooks.typed_site import TypedSite

MISSING = unit_limits.missing() or namespaces.missing()
pytestmark = [
    pytest.mark.unforked,
    pytest.mark.cluster,
    pytest.mark.slow,
    pytest.mark.skipif(bool(MISSING), reason=MISSING),
]


def test_cluster_forms_with_new_and_earlier_configurations(tmp_path):
    site = TypedSite(tmp_path)
    site.typed("qkms-node init --cluster example --node a=near.test --node b=far.test")
    earlier = tmp_path / "example/a/node.toml"
    earlier.write_text(earlier.read_text().replace("[::]", "0.0.0.0"))  # noqa: S104
    with namespaces.two_hosts(f"qkn{os.getpid()}") as (both, only_ipv4):
        (tmp_path / "hosts").write_text(
            f"::1 near.test\n{both.address} near.test\n2001:db8::2 far.test\n{only_ipv4.address} far.test\n"
        )
        only_ipv4.run("sh", "-c", "echo 1 > /proc/sys/net/ipv6/conf/all/disable_ipv6")

        def command(program, *arguments):
            mounts = "--dev-bind", "/", "/", "--ro-bind", tmp_path / "hosts", "/etc/hosts"
            return [*map(str, ("bwrap", "--die-with-parent", *mounts, BIN / program, *arguments))]

        try:
            for node, host in (("a", both), ("b", only_ipv4)):
                serve = command("qkms-node", "serve", "--config", tmp_path / f"example/{node}/node.toml")
                inside = [shutil.which("ip"), *host.inside(*serve)[1:]]
                site.nodes[node] = Process(node, inside, tmp_path / f"{node}.log")
                site.nodes[node].start()
            for process in site.nodes.values():
                process.wait_ready(lambda process=process: require_peers(process))
            create = "--profile", site.profile, "--timeout", patient(30), "keys", "create", "first"
            both.run(*command("qkms", *create))
            only_ipv4.run(*command("qkms-node", "health", "--config", tmp_path / "example/b/node.toml"))
        finally:
            for process in site.nodes.values():
                process.kill()


def require_peers(process):
    if "consensus.connected" not in process.tail(1_000):
        raise NotYet("it is not connected")
