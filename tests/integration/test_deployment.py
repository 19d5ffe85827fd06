"""The files in examples/ for containers and Kubernetes give a working cluster."""

import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import kubernetes_validate
import pytest
import yaml

from containers import Image, Mount, build, missing
from documented_commands import Block, problem_of
from pods import Pod, connected
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.waits import NotYet, patient

ROOT = Path(__file__).parents[2]
BIN = Path(sys.executable).parent
MANIFESTS = sorted((ROOT / "examples" / "kubernetes").rglob("*.yaml"))
NODES = ("qkms-0", "qkms-1", "qkms-2")
FETCH = """
import ssl, sys, urllib.request
context = ssl.create_default_context(cafile="/profile/ca.pem")
context.load_cert_chain("/profile/operator.pem", "/profile/operator.key")
urllib.request.build_opener(urllib.request.HTTPSHandler(context=context)).open(sys.argv[1])
"""


def read_commands(*words: str) -> list[list[str]]:
    """The commands of docs/operate/deploy.md that contain these words, from the program's name on."""
    page = (ROOT / "docs" / "operate/deploy.md").read_text()
    lines = Block("", "".join(re.findall(r"```(?:ba)?sh\n(.*?)```", page, re.DOTALL))).lines
    ours = [re.search(r"(?<!tag )\bqkms(-node)? (--profile|init|health|status).*", f"{line} ") for line in lines]
    commands = [found[0] for found in ours if found and all(word in found[0] for word in words)]
    return [shlex.split(command, comments=True) for command in commands]


def test_the_page_shows_valid_commands() -> None:
    assert len(read_commands()) >= 7
    assert not [problem for command in read_commands() if (problem := problem_of(command))]


def load_manifests() -> dict[tuple[str, str], Any]:
    """The objects of all manifests, by kind and name."""
    found = [one for path in MANIFESTS for one in yaml.safe_load_all(path.read_text())]
    return {(one["kind"], one["metadata"]["name"]): one for one in found}


@pytest.mark.parametrize("version", ["1.30", kubernetes_validate.latest_version()])
def test_manifests_match_the_schemas_of_kubernetes(version: str) -> None:
    assert load_manifests()
    plugin = yaml.safe_load((ROOT / "examples" / "kubernetes-secrets" / "plugin.yaml").read_text())
    for manifest in (plugin, *load_manifests().values()):
        kubernetes_validate.validate(manifest, version, strict=True)


def test_every_port_has_a_service_and_a_rule_of_the_network_policy() -> None:
    found = load_manifests()
    [container] = found["StatefulSet", "qkms"]["spec"]["template"]["spec"]["containers"]
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    services = (found["Service", name]["spec"] for name in ("qkms", "integrations"))
    assert {port["name"]: port["port"] for service in services for port in service["ports"]} == ports
    rules = found["NetworkPolicy", "qkms"]["spec"]["ingress"]
    assert {port["port"] for rule in rules for port in rule["ports"]} == set(ports.values())
    example = tomllib.loads((ROOT / "docs/node.toml").read_text())
    sections = example["integrations"] | {name: example["northbound"][name] for name in ("etsi014", "skip")}
    assert {
        name: int(each["listen"].rpartition(":")[2]) for name, each in sections.items()
    }.items() <= ports.items()


def test_the_pod_that_logs_in_reaches_the_nodes() -> None:
    found = load_manifests()
    pod, service = found["Pod", "billing"], found["Service", "qkms"]
    variables = {each["name"]: each["value"] for each in pod["spec"]["containers"][0]["env"]}
    ports = {port["name"]: port["port"] for port in service["spec"]["ports"]}
    assert variables["QKMS_LOGIN"] == f"qkms.{service['metadata']['namespace']}.svc:{ports['enrol']}"
    selector = {"namespaceSelector": {}, "podSelector": {"matchLabels": pod["metadata"]["labels"]}}
    [rule] = (rule for rule in found["NetworkPolicy", "qkms"]["spec"]["ingress"] if selector in rule["from"])
    assert {ports["enrol"], ports["rpc"]} <= {port["port"] for port in rule["ports"]}
    page = (ROOT / "docs/develop/login.md").read_text()
    shown = yaml.safe_load(re.findall(r"```yaml\n(.*?)```", page, re.DOTALL)[0])["env"]
    assert {each["name"]: each["value"] for each in shown} == variables


@pytest.fixture(scope="module")
def image() -> Iterator[Image]:
    if reason := missing():
        pytest.skip(reason)
    with tempfile.TemporaryDirectory(dir="/dev/shm") as folder:
        yield build(ROOT / "examples" / "container" / "Containerfile", ROOT, Path(folder))


def run(command: Sequence[str | Path]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, capture_output=True, text=True, timeout=patient(60))


def require(command: Sequence[str]) -> None:
    """Raises NotYet unless the command succeeds."""
    done = run(command)
    if done.returncode:
        raise NotYet(done.stdout + done.stderr)


@pytest.fixture
def pods(image: Image, tmp_path: Path) -> Iterator[dict[str, Pod]]:
    """The three nodes of a new cluster and the operator's pod, as applied, but not started."""
    found = load_manifests()
    nodes = found["StatefulSet", "qkms"]["spec"]
    domain = f"{nodes['serviceName']}.{found['Service', 'qkms']['metadata']['namespace']}.svc"
    [command] = read_commands("init", "--node qkms-0=")
    done = run([BIN / command[0], *command[1:], "--dir", tmp_path / "example"])
    assert done.returncode == 0, done.stderr
    [command] = read_commands("--host integrations")
    done = subprocess.run([BIN / command[0], *command[1:]], cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    page = (ROOT / "docs/operate/deploy.md").read_text()
    [sections] = re.findall(r"```toml\n(\[metrics].*?)```", page, re.DOTALL)
    for name in NODES:
        with (tmp_path / "example" / name / "node.toml").open("a") as config:
            config.write(f"\n{sections}")
    template = nodes["template"]["spec"] | {"volumeClaimTemplates": nodes["volumeClaimTemplates"]}
    specs = dict.fromkeys(NODES, template) | {"operator": found["Pod", "operator"]["spec"]}
    addresses = {name: f"192.0.2.{number}" for number, name in enumerate(specs, 1)}
    hosts = tmp_path / "hosts"
    lines = (f"{address} {name}.{domain}\n" for name, address in addresses.items())
    hosts.write_text(f"127.0.0.1 localhost\n{addresses['qkms-0']} integrations.qkms.svc\n" + "".join(lines))
    with connected(f"qkms-{os.getpid()}", addresses) as namespaces:
        yield {
            name: Pod(
                name, spec, image, tmp_path / "volumes" / name, hosts, namespaces[name], tmp_path / "example"
            )
            for name, spec in specs.items()
        }


@pytest.mark.cluster
@pytest.mark.slow
def test_the_image_runs_the_folder_of_a_node(image: Image, tmp_path: Path) -> None:
    """With its own command and health check, at an IP address."""
    home, address = tmp_path / "example" / "node-1", "192.0.2.1"
    done = run([BIN / "qkms-node", "init", f"--node=node-1={address}", "--dir", tmp_path / "example"])
    assert done.returncode == 0, done.stderr
    for path in (home, *home.iterdir()):
        os.chown(path, *map(int, image.user.split(":")))
    volume = Mount(home, image.settings["VOLUME"])
    with connected(f"qkms-{os.getpid()}", {"node-1": address}) as namespaces:
        network = [str(shutil.which("ip")), "netns", "exec", namespaces["node-1"]]
        command = [*image.words("ENTRYPOINT"), *image.words("CMD")]
        node = Process("node-1", [*network, *image.command(command, [volume])], tmp_path / "node.log")
        node.start()
        try:
            node.wait_ready(lambda: require([*network, *image.command(image.words("HEALTHCHECK"), [volume])]))
        finally:
            assert node.terminate() == 0


@pytest.mark.cluster
@pytest.mark.slow
def test_the_manifests_run_the_image_as_a_cluster(pods: dict[str, Pod], tmp_path: Path) -> None:
    """Nodes find each other by name, become ready, answer the operator, and keep keys when they start again."""
    running = {name: Process(name, pods[name].main(), tmp_path / f"{name}.log") for name in NODES}

    def start(name: str) -> None:
        pods[name].prepare()
        running[name].start()

    def ready(name: str) -> None:
        running[name].wait_ready(lambda: require(pods[name].probe("readinessProbe")), timeout_s=60)

    def operator(*words: str) -> str:
        done = run(pods["operator"].inside("qkms", "--timeout", str(patient(15.0)), *words))
        assert done.returncode == 0, done.stderr
        return done.stdout

    pods["operator"].prepare()
    try:
        for name in NODES:
            pods[name].prepare()
            checked = run(pods[name].inside("qkms-node", "check", "--config", "/var/lib/qkms/node/node.toml"))
            assert (checked.returncode, checked.stderr) == (0, "")
            start(name)
        for name in NODES:
            ready(name)
            # Kubernetes repeats a failed probe too: a busy node may take more than the five seconds of one.
            running[name].wait_ready(lambda name=name: require(pods[name].probe("livenessProbe")))
        assert all(f"{name} " in operator("status") for name in NODES)
        operator("keys", "create", "orders")
        for address in ("qkms-1.qkms.qkms.svc:9465/metrics", "integrations.qkms.svc:8200/v1/transit/keys/orders"):
            require(pods["operator"].inside("python3", "-c", FETCH, f"https://{address}"))
        assert running["qkms-1"].terminate() == 0
        assert run(pods["qkms-1"].probe("livenessProbe")).returncode == 1
        start("qkms-1")
        ready("qkms-1")
        assert "orders" in operator("keys", "list")
    finally:
        for node in running.values():
            node.terminate()
