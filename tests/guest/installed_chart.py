"""Follows docs/operate/kubernetes.md under a real kubelet. `make test-kubelet` runs this before a release.

The tests are steps in the life of one cluster, so they run in order. The name of this file keeps it out of the
other suites, because the emulated CPU needs many minutes.
"""

import os
import re
import subprocess
import time
import tomllib

import pytest
import tomli_w
import yaml

from deployments.installed_wheel import install_release
from qkms_dev.cluster.process import Process
from runbooks.documented_commands import ROOT
from runbooks.walkthrough import read_blocks, require_shown

pytestmark = [pytest.mark.timeout(1800), pytest.mark.cluster]

PAGE = "operate/kubernetes.md"
RIG = str(ROOT / "tests/guest/kubelet/rig")
BUCKET = "10.83.0.1:9000"
SLOW_RAFT = {
    "election_timeout_min_ms": 3_000,
    "election_timeout_max_ms": 6_000,
    "heartbeat_ms": 700,
    "leader_fallback_ms": 3_000,
    "propose_timeout_ms": 60_000,
    "barrier_timeout_ms": 60_000,
}


class Admin:
    """The administrator's terminal, which reaches the nodes only through forwarded ports."""

    def __init__(self, folder):
        self.folder = folder
        profile = str(folder / "example/operator/forwarded.toml")
        self._environment = {
            "PATH": f"{install_release()}/bin:{os.environ['PATH']}",
            "HOME": str(folder),
            "RIG": str(folder / "rig"),
            "QKMS_PROFILE": profile,
        }
        command = [RIG, "admin", str(install_release() / "share/qkms/examples/kubernetes/forward-ports"), profile]
        self.forwarding = Process("forward-ports", command, folder / "forwarding.log", self._environment)
        options = [f"--addr={BUCKET}", "--auth-key=ACCESS_KEY,SECRET_KEY", "--dir-cache-time=0", "--config="]
        options += [f"--cert={folder}/rig/api.pem", f"--key={folder}/rig/api.key"]
        command = [RIG, "admin", "rclone", "serve", "s3", str(folder / "s3"), *options]
        self.bucket = Process("bucket", command, folder / "bucket.log", self._environment)

    def rig(self, *words):
        lines = []
        options = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        with subprocess.Popen(
            [RIG, *words], cwd=self.folder, env=self._environment, text=True, **options
        ) as child:
            try:
                for line in child.stdout:
                    print(line, end="", flush=True)
                    lines.append(line)
            except BaseException:
                child.kill()
                raise
        assert child.returncode == 0
        return "".join(lines)

    def type(self, block):
        print(f"\n{time.strftime('%T')} $ {block.strip()}", flush=True)
        return self.rig("admin", "bash", "-ec", block.replace("/media/safe", "safe"))

    def wait_until(self, condition):
        return self.type(f"until {condition.strip()}; do sleep 10; done")

    def set_values(self, **values):
        path = self.folder / "example/values.yaml"
        path.write_text(yaml.safe_dump(yaml.safe_load(path.read_text()) | values))

    def adapt_to_guest(self):
        """Raises the timeouts in new folders, and sets the guest's clock, so that new certificates are valid."""
        for path in self.folder.glob("example/qkms-?/node.toml"):
            config = tomllib.loads(path.read_text())
            config["raft"] |= SLOW_RAFT
            config.setdefault("root", {})["confirm_timeout_ms"] = 120_000
            path.write_text(tomli_w.dumps(config))
        profile = self.folder / "example/operator/forwarded.toml"
        timeouts = {"timeout_s": 180, "attempt_timeout_s": 60}
        profile.write_text(tomli_w.dumps(tomllib.loads(profile.read_text()) | timeouts))
        self.set_clock()

    def set_clock(self):
        self.type(f'{RIG} guest <<<"date -s @$(date +%s)"')

    def list_pods(self, field):
        return self.type(f"kubectl get pods -n qkms -l qkms-node -o 'jsonpath={{.items[*].{field}}}'").split()

    def keep_message(self, key):
        self.type(f"qkms keys create {key}; echo kept | qkms encrypt {key} > {key}.bin")

    def require_message(self, key):
        assert self.type(f"qkms decrypt {key} < {key}.bin").endswith("kept\n")


@pytest.fixture(scope="module")
def admin(tmp_path_factory):
    made = Admin(tmp_path_factory.mktemp("kubelet"))
    (made.folder / "rig").mkdir()
    (made.folder / "safe").mkdir()
    try:
        made.rig("up", str(ROOT / "var/kubelet"))
        made.rig("volumes", *(f"volume-{number}" for number in range(13)))
        yield made
    finally:
        for process in (made.forwarding, made.bucket):
            if process.running:
                process.terminate()
        made.rig("down")


def test_install(admin):
    init, install, _, shares, check = read_blocks(PAGE, "Install")
    output = admin.type(init)
    admin.adapt_to_guest()
    admin.set_values(
        image="localhost/qkms:1", scheduling={"separateMachines": False}, resources={"requests": {"cpu": "100m"}}
    )
    admin.set_values(backups={"requireRetain": False})  # the guest's local volumes have no class
    output += admin.type(install)
    admin.forwarding.start()
    admin.type(shares)
    require_shown(PAGE, "Install", output + admin.wait_until(check))
    admin.keep_message("first")


def test_upgrade(admin):
    admin.set_values(image="localhost/qkms:2")
    [block] = read_blocks(PAGE, "Restart or upgrade")
    require_shown(PAGE, "Restart or upgrade", admin.type(block))
    assert admin.list_pods("spec.containers[0].image") == ["localhost/qkms:2"] * 3
    admin.require_message("first")


def test_lose_a_volume(admin):
    ask = "kubectl get pvc data-qkms-2 -n qkms -o 'jsonpath={.spec.volumeName}'"
    before = admin.type(ask)
    admin.type(*read_blocks(PAGE, "One volume is lost"))
    admin.wait_until("qkms status --check")
    assert admin.type(ask) != before


def test_add_a_node(admin):
    announce, join, start = read_blocks(PAGE, "Add a node")
    add, forward = announce.strip().splitlines()
    printed = admin.type(add)
    [fingerprint] = re.findall(r"--ca-fingerprint (\S+)", printed)
    [token] = re.findall(r"The token: (\S+)", printed)
    admin.type(f"""
        {forward}
        trap "kill $!" EXIT
        until ss --listening --numeric --tcp | grep -q 127.0.0.1:9203; do sleep 1; done
        FINGERPRINT={fingerprint}
        echo {token} | {join.strip()}
    """)
    admin.adapt_to_guest()
    admin.set_values(nodes=[f"qkms-{number}" for number in range(4)])
    admin.type(start)
    admin.forwarding.terminate()
    admin.forwarding.start()
    admin.wait_until("qkms cluster members --node qkms-3")
    admin.wait_until("qkms cluster promote qkms-3")
    admin.wait_until("qkms status --check")
    admin.wait_until("kubectl exec -n qkms replicaset/qkms-3 -- ls /mnt/backups | grep 'qkms-3.*backup$'")


def test_copy_the_backups_offsite(admin):
    """The test starts the jobs itself, because the guest needs five minutes for 20 seconds of work."""
    variables, offsite, enable = read_blocks(PAGE, "Offsite backups")
    (admin.folder / "s3/qkms-backups").mkdir(parents=True)
    admin.bucket.start()
    (admin.folder / "safe/offsite.env").write_text(variables.replace("s3.example.com", BUCKET))
    settings = yaml.safe_load(offsite)["offsite"]
    settings |= {"image": "localhost/rclone:1", "ca": (admin.folder / "rig/api.pem").read_text()}
    settings["schedule"] = "0 0 29 2 *"
    backups = yaml.safe_load((admin.folder / "example/values.yaml").read_text())["backups"]
    admin.set_values(backups=backups | {"offsite": settings})
    admin.set_clock()  # the bucket refuses a signature that is too old
    nodes = admin.list_pods("metadata.uid")
    admin.type(enable)
    admin.type("""
        for job in $(kubectl get cronjobs -n qkms -o name); do
            kubectl create job "now-${job#*/}" -n qkms --from "$job"
        done
        kubectl wait -n qkms --for condition=Complete --timeout 10m job/now-qkms-offsite-qkms-{0,1,2,3}
    """)
    _, fetch = read_blocks(PAGE, "The namespace is lost")
    admin.type(f"{fetch.strip()} --ca-cert rig/api.pem; mv copy fetched")
    assert re.search("reaches:.* 1 key", admin.type("qkms backup check fetched"))
    admin.wait_until("qkms status --check")
    assert admin.list_pods("metadata.uid") == nodes


def test_restore_a_key_that_the_first_node_missed(admin):
    admin.type("kubectl delete replicaset qkms-0 -n qkms --cascade=foreground")
    admin.keep_message("second")
    stop, init, start, restore = read_blocks(PAGE, "Restore a backup")
    admin.type(stop + init)
    admin.adapt_to_guest()
    output = admin.type(start)
    output += admin.type("".join(f"cat safe/*-[123].txt | {line}\n" for line in restore.splitlines()))
    require_shown(PAGE, "Restore a backup", output)
    assert "has no node" not in output
    assert "qkms-3" in admin.type("qkms cluster members")
    admin.require_message("first")
    admin.require_message("second")
    admin.wait_until("qkms status --check")


def test_continue_alone(admin):
    admin.type("".join(read_blocks(PAGE, "Continue alone")))
    assert admin.list_pods("spec.hostname") == ["qkms-2"]
    admin.require_message("second")
    admin.keep_message("third")
