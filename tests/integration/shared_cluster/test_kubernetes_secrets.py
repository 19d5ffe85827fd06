"""The API server of Kubernetes stores secrets under a key of the cluster, configured by the files in examples/."""

import base64
import json
import os
import re
import subprocess
import sys
from datetime import timedelta
from itertools import chain, pairwise
from pathlib import Path

import grpc
import pytest
import yaml

from other_servers.api_server import TOKEN, ApiServer
from other_servers.other_programs import program
from qkms.kubernetes import kms_pb2, kms_pb2_grpc
from qkms_client import AuditChain, VersionState
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.waits import NotYet, patient, wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.slow]
EXAMPLES = Path(__file__).resolve().parents[3] / "examples" / "kubernetes-secrets"
PAGE = EXAMPLES.parents[1] / "docs" / "integrations/kubernetes.md"
PREFIX = b"k8s:enc:kms:v2:qkms:"


def build_plugin(profile, key, socket):
    agent = str(Path(sys.executable).with_name("qkms-agent"))
    command = [agent, "kubernetes", "--key", key, "--socket", str(socket), "--profile", str(profile)]
    return Process("plugin", command, socket.with_suffix(".log"))


class Kubernetes(ApiServer):
    """An API server with its own etcd and the plugin."""

    def __init__(self, folder, profile, key, beside=None):
        self.key = key
        self.socket = folder / "kms.sock"
        self._etcdctl = program("etcdctl")
        encryption = (EXAMPLES / "encryption.yaml").read_text()
        assert "/run/qkms/kms.sock" in encryption
        (folder / "encryption.yaml").write_text(encryption.replace("/run/qkms/kms.sock", str(self.socket)))
        super().__init__(
            folder,
            *("--encryption-provider-config", str(folder / "encryption.yaml")),
            "--encryption-provider-config-automatic-reload=true",
            beside=beside,
        )
        self.plugin = build_plugin(profile, key, self.socket)

    def require_version_2(self):
        """Raises NotYet until the plugin encrypts with version 2 of the key."""
        with grpc.insecure_channel(f"unix:{self.socket}") as channel:
            stub = kms_pb2_grpc.KeyManagementServiceStub(channel)
            status = stub.Status(kms_pb2.StatusRequest(), wait_for_ready=True, timeout=patient(30))
        if status.key_id != f"{self.key}/2":
            raise NotYet(str(status))

    def stored(self, name):
        """What etcd holds for a secret."""
        command = [self._etcdctl, "--endpoints", self.etcd_url, "get", f"/registry/secrets/default/{name}"]
        return subprocess.run([*command, "--print-value-only"], capture_output=True, check=True).stdout

    def count_versions(self):
        """Runs the page's command; returns the number of secrets by version."""
        (command,) = (line for line in PAGE.read_text().splitlines() if "etcdctl get" in line and "etcd/" in line)
        command = command.replace("etcd/", f"{self.key}/").replace("etcdctl", str(self._etcdctl))
        environment = os.environ | {"ETCDCTL_ENDPOINTS": self.etcd_url}
        output = subprocess.check_output(["/bin/sh", "-c", command], env=environment, text=True)
        return {key_id.partition("/")[2]: int(count) for count, key_id in map(str.split, output.splitlines())}

    def restart_plugin(self):
        self.plugin.kill()
        self.plugin.start()
        wait_for("the restarted plugin", self.require_version_2, 30)

    def configure(self, providers):
        """Writes the example's file with these providers. Each socket is in this server's own folder."""
        content = yaml.safe_load((EXAMPLES / "encryption.yaml").read_text())
        content["resources"][0]["providers"] = providers
        text = yaml.safe_dump(content).replace("/run/qkms", str(self._folder))
        (self._folder / "encryption.yaml").write_text(text)

    def run_block(self, beginning):
        """Runs the page's block of commands that begins with these words; returns its output."""
        (commands,) = re.findall(rf"```bash\n( *{beginning}.*?)```", PAGE.read_text(), re.DOTALL)
        kubectl = f"{self._kubectl} --server {self.url} --token {TOKEN} --insecure-skip-tls-verify"
        commands = commands.replace("kubectl", kubectl).replace("etcdctl", self._etcdctl)
        environment = os.environ | {
            "ETCDCTL_ENDPOINTS": self.etcd_url,
            "HOME": str(self._folder),
            "KUBECONFIG": "",
        }
        return subprocess.check_output(["/bin/sh", "-ec", commands], env=environment, text=True)

    def rewrite(self):
        """Runs the page's commands; returns the number of secrets by provider."""
        output = self.run_block("kubectl get secrets")
        return {name: int(count) for count, name in re.findall(r"^ +(\d+) (\S+)$", output, re.MULTILINE)}

    def snapshot(self):
        """Returns the content of a new snapshot of etcd."""
        path = self._folder / "snapshot.db"
        command = [self._etcdctl, "--endpoints", self.etcd_url, "snapshot", "save", str(path)]
        subprocess.run(command, capture_output=True, check=True)
        return path.read_bytes()

    def secret(self, name):
        return json.loads(self.kubectl("get", "secret", name, "--output", "json"))["data"]


@pytest.fixture
def kubernetes(healthy, new_key_id, tmp_path):
    for name in ("kube-apiserver", "etcd", "kubectl", "etcdctl"):
        program(name)
    key = new_key_id()
    healthy.payments.create_key(key, max_staleness=timedelta(seconds=1))
    made = Kubernetes(tmp_path, healthy.cluster.layout.service_profile("payments"), key)
    try:
        yield made
    finally:
        for process in (made.server, made.plugin, made.etcd):
            process.kill()
        cluster = healthy.cluster
        cluster.start_members([node for node in healthy.nodes if not cluster.member(node).running])


def test_secrets_are_sealed_through_a_rotation_and_an_outage(kubernetes, healthy):
    kubernetes.etcd.start()
    kubernetes.plugin.start()
    kubernetes.start_server()
    kubernetes.kubectl("create", "secret", "generic", "first", "--from-literal=password=attack-at-dawn")
    assert kubernetes.stored("first").startswith(PREFIX)
    assert b"attack-at-dawn" not in kubernetes.stored("first")
    kubernetes.server.kill()
    healthy.payments.rotate_key(kubernetes.key)
    wait_for("the plugin to use the new version", kubernetes.require_version_2, 30)
    kubernetes.restart_plugin()
    for node in healthy.nodes:
        healthy.cluster.member(node).kill()
    kubernetes.start_server()
    assert kubernetes.secret("first")["password"] == "YXR0YWNrLWF0LWRhd24="
    kubernetes.kubectl("create", "secret", "generic", "second", "--from-literal=password=again")
    assert f"{kubernetes.key}/1".encode() in kubernetes.stored("first")
    assert f"{kubernetes.key}/2".encode() in kubernetes.stored("second")
    assert kubernetes.count_versions() == {"1": 1, "2": 1}


QKMS, IDENTITY = yaml.safe_load((EXAMPLES / "encryption.yaml").read_text())["resources"][0]["providers"]
PROVIDERS = {
    "k8s": IDENTITY,
    "k8s:enc:aescbc:v1:old": {
        "aescbc": {"keys": [{"name": "old", "secret": base64.b64encode(b"k" * 32).decode()}]}
    },
    "k8s:enc:kms:v2:qkms": QKMS,
    "k8s:enc:kms:v2:other": {"kms": QKMS["kms"] | {"name": "other", "endpoint": "unix:///run/qkms/other.sock"}},
}
"""By their names in the page's count."""


@pytest.mark.parametrize(
    "route",
    [
        pytest.param(["aescbc:v1:old", "kms:v2:qkms", ""], id="setup-and-away"),
        pytest.param(["", "kms:v2:qkms", "kms:v2:other", ""], id="another-key", marks=pytest.mark.soak),
    ],
)
def test_two_api_servers_change_their_provider(kubernetes, healthy, new_key_id, tmp_path, route):
    """After each restart, that server writes a secret, and the other one must read it from etcd."""
    route = [f"k8s:enc:{name}" if name else "k8s" for name in route]
    profile = healthy.cluster.layout.service_profile("payments")
    (tmp_path / "b").mkdir()
    servers = [kubernetes, Kubernetes(tmp_path / "b", profile, kubernetes.key, beside=kubernetes)]
    plugins = {"k8s:enc:kms:v2:qkms": [each.plugin for each in servers]}
    if "k8s:enc:kms:v2:other" in route:
        healthy.payments.create_key(key := new_key_id())
        sockets = (each.socket.with_name("other.sock") for each in servers)
        plugins["k8s:enc:kms:v2:other"] = [build_plugin(profile, key, socket) for socket in sockets]
    written = []

    def write(server):
        written.append(f"secret-{len(written)}")
        server.kubectl("create", "secret", "generic", written[-1], "--from-literal=password=attack-at-dawn")

    def check(server):
        assert len(json.loads(server.kubectl("get", "secrets", "--output", "json"))["items"]) == len(written)

    def restart(group, *names):
        for server in group:
            server.server.kill()
            server.configure([PROVIDERS[name] for name in names])
            server.server.start()
        for server in group:
            server.wait_for_server()
            write(server)
        for server in servers:
            check(server)

    try:
        for process in (kubernetes.etcd, *chain(*plugins.values())):
            process.start()
        restart(servers, route[0])
        for former, new in pairwise(route):
            for server in servers:
                restart([server], former, new)
            assert kubernetes.rewrite() == {former: len(written)}, "the count shows a rewrite that came too early"
            for server in servers:
                restart([server], new, former)
            assert kubernetes.rewrite() == {new: len(written)}
            for plugin in plugins.get(former, ()):
                plugin.kill()
            restart(servers, new)
    finally:
        for process in (servers[1].server, *chain(*plugins.values())):
            process.kill()


def test_a_secret_that_was_in_clear_leaves_new_snapshots(kubernetes):
    kubernetes.etcd.start()
    kubernetes.plugin.start()
    kubernetes.configure([IDENTITY])
    kubernetes.start_server()
    kubernetes.kubectl("create", "secret", "generic", "first", "--from-literal=password=attack-at-dawn")
    kubernetes.server.kill()
    kubernetes.configure([QKMS, IDENTITY])
    kubernetes.start_server()
    assert kubernetes.rewrite() == {"k8s:enc:kms:v2:qkms": 1}
    assert b"attack-at-dawn" in kubernetes.snapshot()
    kubernetes.run_block("etcdctl compact")
    assert b"attack-at-dawn" not in kubernetes.snapshot()


def test_a_version_is_retired_only_after_its_secrets_are_rewritten(kubernetes, healthy):
    def retire():
        return healthy.operator.retire_version(kubernetes.key, 1, quiet=timedelta(0))

    def require_reported_use():
        if not healthy.operator.retire_version(kubernetes.key, 1).wanted:
            raise NotYet("no use was reported")

    def read_without_revision():
        secret = json.loads(kubernetes.kubectl("get", "secret", "first", "--output=json", "--show-managed-fields"))
        del secret["metadata"]["resourceVersion"]
        return secret

    kubernetes.etcd.start()
    kubernetes.plugin.start()
    kubernetes.start_server()
    manifest = "{apiVersion: v1, kind: Secret, metadata: {name: first}, stringData: {password: attack-at-dawn}}"
    kubernetes.kubectl("apply", "--filename", "-", data=f"---\n{manifest}")
    kubernetes.kubectl("patch", "secret", "first", "--patch", '{"stringData": {"added": "x"}, "immutable": true}')
    before = read_without_revision()
    healthy.payments.rotate_key(kubernetes.key)
    wait_for("the plugin to use the new version", kubernetes.require_version_2, 30)
    wait_for("retire to see the plugin's use", require_reported_use, 30)
    assert retire().version.state is VersionState.SUSPENDED
    healthy.operator.enable_version(kubernetes.key, 1)
    assert kubernetes.count_versions() == {"1": 1}

    kubernetes.server.kill()  # faster than waiting until it polls the key_id
    kubernetes.start_server()
    kubernetes.rewrite()
    assert read_without_revision() == before, "last-applied-configuration decides what the next apply deletes"
    assert kubernetes.count_versions() == {"2": 1}
    kubernetes.server.kill()
    kubernetes.restart_plugin()
    retire()
    kubernetes.start_server()
    assert retire().version.state is VersionState.DESTROY_SCHEDULED
    assert kubernetes.secret("first")["password"] == "YXR0YWNrLWF0LWRhd24="


def test_the_api_server_accepts_the_manifests_and_notices_a_disabled_key(kubernetes, healthy):
    def require_unready():
        try:
            kubernetes.kubectl("get", "--raw", "/readyz/kms-providers")
        except NotYet:
            return
        raise NotYet("the API server is ready")

    kubernetes.etcd.start()
    kubernetes.plugin.start()
    kubernetes.start_server()
    nodes = EXAMPLES.with_name("kubernetes")
    kubernetes.kubectl("apply", "--filename", str(nodes / "namespace.yaml"))
    kubernetes.kubectl("create", "serviceaccount", "default", "--namespace", "qkms")  # no controller runs
    kubernetes.kubectl("create", "serviceaccount", "default", "--namespace", "kube-system")
    for path in (nodes, EXAMPLES / "plugin.yaml"):
        kubernetes.kubectl("apply", "--validate=strict", "--warnings-as-errors", "--filename", str(path))

    second = subprocess.run(kubernetes.plugin.command, capture_output=True, text=True, timeout=patient(30))
    assert (second.returncode, "another process serves" in second.stderr) == (4, True)
    [uid] = re.findall(r"^encrypted: uid ([-0-9a-f]{36})", kubernetes.plugin.log.read_text(), re.MULTILINE)
    audited = (healthy.operator.query_audit(AuditChain.CALLS, node=node, request_id=uid) for node in healthy.nodes)
    assert {record.resource for records in audited for record in records} == {f"keys/{kubernetes.key}"}

    healthy.payments.disable_key(kubernetes.key)
    wait_for("the API server to report the plugin", require_unready, 40)
    kubernetes.kubectl("get", "--raw", "/livez")
    kubernetes.kubectl("create", "secret", "generic", "late", "--from-literal=password=attack-at-dawn")
    assert kubernetes.stored("late").startswith(PREFIX), "it writes for three more minutes, but never in clear"
    healthy.payments.enable_key(kubernetes.key)
    wait_for("the API server to recover", lambda: kubernetes.kubectl("get", "--raw", "/readyz"), 30)
