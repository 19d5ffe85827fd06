"""An operator types deploy.md from its first command, and ends at a status of OK.

Each host is a mount namespace with its own /etc, in memory, and its own data folder, on disk.
"""

import os
import re
import shlex
import shutil
import ssl
import sys
import urllib.request
from contextlib import ExitStack, closing
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from click.testing import CliRunner

import unhurried
import unit_limits
from documented_commands import ROOT
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.waits import NotYet, wait_for
from qkms_node.cli.main import main
from walkthrough import Shell, read_blocks, split_commands

pytestmark = pytest.mark.slow

BIN = Path(sys.executable).parent
STEPS = (
    "Create the cluster",
    "Start the nodes",
    "Create the first key and the shares",
    "Add a service",
    "Check the result",
)
SCP = '#!/bin/sh\nmkdir -p "hosts/${3##*.}" && cp -r "$2" "hosts/${3##*.}"\n'
SYSTEMCTL = r"""#!/bin/sh -e
# Runs the last ExecStart of the installed unit, as its user, and waits for the node as Type=notify does.
[ "$1" = restart ] || exit 0
node=${2#*@}
command=$(cat /etc/systemd/system/qkms-node@.service /etc/systemd/system/$2.service.d/*.conf |
    sed -n "s|%S|/var/lib|g; s|%i|$node|g; s|^ExecStart=||p" | tail -n 1)
mkdir -p -m 700 /var/lib/qkms/$node
chown -R qkms: /var/lib/qkms/$node
for line in $(sed -n 's/^LoadCredentialEncrypted=//p' /etc/systemd/system/$2.service.d/*.conf); do
    mkdir -p -m 755 /run/credentials /run/credentials/$2.service
    systemd-creds decrypt --name=${line%%:*} ${line#*:} /run/credentials/$2.service/${line%%:*}
    chown qkms /run/credentials/$2.service/*
done
: > ~/node.log
runuser -u qkms -- $command 2> ~/node.log &
until grep -q node.ready ~/node.log; do kill -0 $! || { cat ~/node.log; exit 1; }; sleep 0.1; done
"""


def read_path():
    return [split_commands(read_blocks("operate/deploy.md", heading)[0]) for heading in STEPS]


def test_init_prints_the_twelve_commands_of_the_page(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    init, _, *rest = (shlex.split(line, comments=True) for step in read_path() for line in step)
    assert 2 + len(rest) == 12
    printed = CliRunner().invoke(main, init[1:]).stdout.replace("~/NODE", "~/node-1").replace("=ex", "=$PWD/ex")
    commands = [shlex.split(line) for line in re.findall(r"^ {5}(.*)", printed, re.MULTILINE)]
    assert commands == [*(["scp", "-r", f"example/node-{n}", f"10.0.0.{n}:"] for n in (1, 2, 3)), *rest]


class Hosts:
    """Host N has the home folder `hosts/N:`, and its data disk there."""

    def __init__(self, folder, memory, cleanup):
        self._folder, self._memory, self._cleanup = folder, memory, cleanup
        self._running = {}
        (memory / "backups").mkdir()

    def locate_data(self, number):
        return self._folder / f"hosts/{number}:/disk"

    def run(self, number, command, etc=None):
        """Boots the host, and returns the command's output. `etc`: another place for its system disk."""
        if number in self._running:
            self._running[number].kill()
        home, etc = self.locate_data(number).parent, etc or self._memory / f"etc-{number}"
        self.locate_data(number).mkdir(exist_ok=True)
        if not etc.exists():
            etc.mkdir(mode=0o755)
            for name in ("passwd", "group", "hosts", "nsswitch.conf", "ld.so.cache"):
                shutil.copy(f"/etc/{name}", etc)
            (etc / "machine-id").write_text(f"{number:032}\n")
            for name in ("pam.d", "security", "alternatives"):
                shutil.copytree(f"/etc/{name}", etc / name, symlinks=True)
        options = ["--unshare-pid", "--die-with-parent", "--cap-add", "ALL", "--ro-bind", "/", "/"]
        options += ["--dev", "/dev", "--proc", "/proc", "--bind", etc, "/etc"]
        for path in ("/opt", "/var/lib", "/mnt", "/root", "/home", "/run", "/tmp"):
            options += ["--tmpfs", path]
        for path in (ROOT, sys.prefix, sys.base_prefix):  # the node's user must reach them
            options += ["--perms", "755", "--dir", path, "--ro-bind", path, path]
        options += ["--ro-bind", BIN, "/opt/qkms/bin", "--chmod", "755", "/opt/qkms"]
        options += ["--bind", self.locate_data(number), "/var/lib/qkms"]
        options += ["--bind", self._memory / "backups", "/mnt/backups", "--bind", home, "/home/me"]
        options += ["--ro-bind", self._folder / "bin", "/opt/bin", "--chdir", ROOT]
        script = f"{command.removeprefix('sudo ')}; echo ended with $?; sleep infinity"
        variables = {"HOME": "/home/me", "PATH": "/opt/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
        log = home / "host.log"
        log.unlink(missing_ok=True)
        words = [shutil.which("bwrap"), *map(str, options), "sh", "-c", script]
        host = self._running[number] = Process(f"host-{number}", words, log, variables)
        host.start()
        self._cleanup.callback(host.kill)

        def require_end():
            if "ended with" not in log.read_text():
                raise NotYet(log.read_text())

        host.wait_ready(require_end, timeout_s=60)
        assert "ended with 0" in log.read_text(), log.read_text()
        return log.read_text()


@pytest.fixture
def site(tmp_path, monkeypatch):
    if reason := unit_limits.missing():
        pytest.skip(reason)
    for name in ("bin", "safe"):
        (tmp_path / name).mkdir()
    for name, text in (("scp", SCP), ("systemctl", SYSTEMCTL)):
        (tmp_path / "bin" / name).write_text(text)
        (tmp_path / "bin" / name).chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path / 'bin'}:{os.environ['PATH']}")
    with ExitStack() as cleanup:
        memory = Path(cleanup.enter_context(TemporaryDirectory(dir="/dev/shm")))
        yield cleanup.enter_context(closing(Shell(tmp_path, BIN))), Hosts(tmp_path, memory, cleanup), memory


@pytest.mark.cluster
def test_the_path_ends_at_ok(site):
    shell, hosts, memory = site
    create, (_, install), *later = read_path()
    shell.run(create[0])
    unhurried.slow_elections(shell.folder / "example")
    shell.run(create[1])
    for number in (1, 2, 3):
        assert "warning" not in hosts.run(number, install.replace("node-1", f"node-{number}"))
    *commands, check = (line.replace("/media/safe", "safe") for step in later for line in step)
    shell.run("\n".join(commands))
    shell.wait_until(check, r"\AOK: keys are served and writes work; the cluster can take 1 node failure")
    assert "[" not in shell.run(check)

    billing = "qkms --profile billing/profile.toml"
    shell.run(f"{billing} keys create billing.cards && echo -n kept | {billing} encrypt billing.cards > card")
    assert list((memory / "backups").glob("**/*.backup"))
    prometheus = shell.folder / "example/prometheus"
    context = ssl.create_default_context(cafile=prometheus / "ca.pem")
    context.load_cert_chain(prometheus / "prometheus.pem", prometheus / "prometheus.key")
    opener = urllib.request.build_opener(
        urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
    )
    with opener.open(shell.localize("https://10.0.0.3:9465/metrics")) as response:
        assert b"qkms_raft" in response.read()
    shell.run("qkms cert intermediate node-3 --ca safe/ca")
    secrets = [path.read_bytes() for end in ("key", "passphrase") for path in memory.glob(f"etc-*/qkms/*/*.{end}")]
    stored = (path for n in (1, 2, 3) for path in hosts.locate_data(n).rglob("*") if not path.is_symlink())
    assert len(secrets) > 9
    assert not [path for path in filter(Path.is_file, stored) if any(one in path.read_bytes() for one in secrets)]

    # With one disk, and installed again: the node keeps its seal key, and everybody is told.
    one_disk = shutil.copytree(memory / "etc-1", shell.folder / "etc-1", symlinks=True)
    assert "its disk also holds seal.key_file" in hosts.run(1, install, one_disk)
    shell.wait_until(check, r"^WARNING: .*1 node failure|^warning \[disk-opens-keys\] node-1: ", 2)
    assert wait_for("the key", lambda: shell.run(f"{billing} decrypt billing.cards < card"), 30) == "kept"


@pytest.mark.cluster
def test_a_machine_with_one_disk_keeps_its_secrets_in_credentials(site):
    """The host's key stands in for the TPM. It is in memory here, as are the credentials."""
    shell, hosts, _ = site
    shell.run("qkms-node init --cluster example --node node-1=10.0.0.1\nscp -r example/node-1 10.0.0.1:")
    [block] = read_blocks("operate/seals.md", "A machine with one disk")
    script = f"set -e; mkdir /var/lib/systemd; cp -r ~/node-1 /dev/shm\n{block.replace('=tpm2', '=host')}"
    assert "warning" not in hosts.run(1, f"({script})", etc := shell.folder / "etc")
    shell.run("qkms --profile example/operator/profile.toml keys create first --timeout 2m")
    key = (shell.folder / "example/node-1/node.key").read_bytes()
    assert not [path for path in etc.rglob("*") if path.is_file() and path.read_bytes() == key]


@pytest.mark.cluster
@pytest.mark.soak  # test_deployment.py moves the secrets of pods in the same way
def test_nodes_from_the_earlier_steps_move_their_secrets(site):
    shell, hosts, _ = site
    (init, copy), (_, install), (export, create, _), *_ = read_path()
    renew, revoke = read_blocks("operate/seals.md", "Move the secrets of a running node")
    shell.run(f"{init}\n{copy}")
    earlier = (
        "mkdir -p /etc/sysusers.d /etc/systemd/system; cp examples/systemd/qkms.conf /etc/sysusers.d; "
        "cp examples/systemd/*.service /etc/systemd/system; systemd-sysusers qkms.conf; "
        "cp -r ~/node-1 /var/lib/qkms; systemctl restart qkms-node@node-1"
    )
    for number in (1, 2, 3):
        hosts.run(number, earlier.replace("node-1", f"node-{number}"))
    shell.run(f"{export}\n{create}\necho -n kept | qkms encrypt first > kept")
    shell.wait_until("qkms status", r"^warning \[disk-opens-keys\]", 2)  # with and without a CA
    shell.run(renew)
    for number in (1, 2, 3):
        assert "warning" not in hosts.run(number, install.replace("node-1", f"node-{number}"))
        shell.wait_until("qkms status", "can take 1 node failure")
    shell.run(revoke)
    shell.wait_until(
        "qkms status --check --ignore no-recovery-key --ignore no-backup --ignore backup-failing", "^OK"
    )
    assert shell.run("qkms decrypt first < kept") == "kept"
