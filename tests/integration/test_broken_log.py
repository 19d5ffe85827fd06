"""Node, KME and agent start, serve and stop as usual while their log cannot be written."""

import signal
import socket
import subprocess
from contextlib import contextmanager, suppress

import httpx
import pytest

from basics.full_pipe import full_pipe
from deployments.installed_programs import BIN
from kmes.kme_network import KmeNetwork
from qkms.addresses import split_address
from qkms_client import Client
from qkms_client.agent.kubernetes.plugin import HEALTHY, ask_status
from qkms_dev.cluster.config import overlay_file
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from qkms_node.config.node import load
from real_clusters.init_ports import first_port
from runbooks.typed_site import TypedSite

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@contextmanager
def running(log, program, *arguments):
    with subprocess.Popen([BIN / program, *arguments], stdout=log, stderr=log) as process:
        try:
            yield process
        finally:
            process.kill()


def wait_while_running(process, what, holds):
    def check():
        assert process.poll() is None
        with suppress(OSError, httpx.TransportError):
            if holds():
                return
        raise NotYet("not yet")

    wait_for(what, check, 60)


def stop(process):
    process.send_signal(signal.SIGTERM)
    return process.wait(patient(30))


@pytest.fixture
def full_disk():
    with open("/dev/full", "wb") as file:  # noqa: PTH123
        yield file


def test_node_and_plugin_outlive_their_logs(tmp_path, full_disk):
    site = TypedSite(tmp_path)
    config = tmp_path / "example/node-1/node.toml"
    site.typed(f"qkms-node init --cluster example --node node-1=127.0.0.1:{first_port()}")
    metrics = f"127.0.0.1:{free_ports(1)[0]}"
    overlay_file(config, {"node": {"metrics": {"listen": metrics}}}, "node")
    site.profile.write_text(f"timeout_s = {patient(40.0)}\n{site.profile.read_text()}")

    def get(path):
        return httpx.get(f"http://{metrics}/{path}", trust_env=False, timeout=patient(10))

    with full_pipe() as (reader, writer), running(writer, "qkms-node", "serve", "--config", config) as node:
        wait_while_running(node, "the node to serve", lambda: get("health/write").is_success)
        with Client.from_profile(site.profile) as client:
            client.create_key("etcd")
            assert "\nqkms_log_lines_dropped_total 0.0\n" in get("metrics").text

            reader.close()
            with socket.create_connection(split_address(load(config).me.raft_address)) as peer:
                peer.sendall(b"not a handshake\n")  # the Raft thread logs this
                with suppress(ConnectionError):
                    peer.recv(100)
            client.rotate_key("etcd")
        wait_while_running(
            node, "dropped lines", lambda: "\nqkms_log_lines_dropped_total 0.0\n" not in get("metrics").text
        )

        path = tmp_path / "kms.sock"
        words = "kubernetes", "--key", "etcd", "--socket", path, "--profile", site.profile
        with running(full_disk, "qkms-agent", *words) as plugin:
            wait_while_running(
                plugin, "the plugin to serve", lambda: getattr(ask_status(path), "healthz", "") == HEALTHY
            )
            assert stop(plugin) == 0
        assert stop(node) == 0


def test_kme_outlives_its_log(tmp_path, full_disk):
    network = KmeNetwork(tmp_path, 2)
    address = split_address(network.url("kme-1").removeprefix("https://"))
    with running(full_disk, "qkms-kme", "serve", "--config", network.config("kme-1")) as kme:
        wait_while_running(kme, "the KME to listen", lambda: socket.create_connection(address).close() is None)
        assert stop(kme) == 0


def test_bad_configuration_keeps_its_exit_status(tmp_path, full_disk):
    with running(full_disk, "qkms-node", "serve", "--config", tmp_path / "missing.toml") as node:
        assert node.wait(patient(30)) == 2
