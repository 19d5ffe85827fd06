"""Hosts on which `install-node` runs as deploy.md says. Needs root.

Each host is a mount namespace with its own /etc, in memory, and its own data folder, on disk. It has the release's
files, and cannot see the checkout. Scripts stand in for `scp`, `sudo` and `systemctl`.
"""

import fcntl
import os
import shutil
import sys
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest import mock

import pytest

from deployments import unit_limits
from deployments.installed_wheel import ROOT, build_release, install_release
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.waits import NotYet

SCP = '#!/bin/sh\nmkdir -p "hosts/${3##*.}" && cp -r "$2" "hosts/${3##*.}"\n'
SUDO = """#!/bin/sh
[ "$1" = -u ] || exec "$@"
user=$2
shift 2
exec setpriv --reuid $user --regid $(id -g $user) --init-groups "$@"
"""
# The host's key stands in for the TPM.
CREDS = '#!/bin/bash\nmkdir -p -m 755 /var/lib/systemd\nexec /usr/bin/systemd-creds "${@/=tpm2/=host}"\n'
SYSTEMCTL = r"""#!/bin/sh -e
# Runs the last ExecStart of the installed unit, as its user, and waits for the node as Type=notify does.
case $1 in start | stop | restart) ;; *) exit 0 ;; esac
node=${2#*@}
if [ -e /run/node.pid ]; then
    kill $(cat /run/node.pid) || true
    while [ -e /proc/$(cat /run/node.pid) ]; do sleep 0.1; done
    rm -rf /run/node.pid /run/credentials/$2.service
fi
[ "$1" != stop ] || exit 0
command=$(cat /etc/systemd/system/qkms-node@.service /etc/systemd/system/$2.service.d/*.conf |
    sed -n "s|%S|/var/lib|g; s|%i|$node|g; s|^ExecStart=||p" | tail -n 1)
mkdir -p -m 700 /var/lib/qkms/$node
chown -R qkms: /var/lib/qkms/$node
for line in $(sed -n 's/^LoadCredentialEncrypted=//p' /etc/systemd/system/$2.service.d/*.conf); do
    mkdir -p -m 755 /run/credentials /run/credentials/$2.service
    systemd-creds decrypt --name=${line%%:*} ${line#*:} /run/credentials/$2.service/${line%%:*}
    chown qkms /run/credentials/$2.service/*
    chmod 400 /run/credentials/$2.service/*
done
: > ~/node.log
sudo -u qkms env $NODE_VARIABLES $command > /dev/null 2> ~/node.log &
echo $! > /run/node.pid
until grep -q node.ready ~/node.log; do kill -0 $! || { cat ~/node.log; exit 1; }; sleep 0.1; done
"""


class Hosts:
    """Host N has the home folder `hosts/N:`, and its data disk there."""

    def __init__(self, folder, memory, cleanup):
        self._folder = folder
        self._memory = memory
        self._cleanup = cleanup
        self._running = {}
        (memory / "backups/lost+found").mkdir(mode=0o700, parents=True)  # as on a new ext4 disk

    def locate_data(self, number):
        return self._folder / f"hosts/{number}:/disk"

    def run(self, number, command, etc=None):
        """Boots the host, and returns the command's output. `etc`: another place for its system disk."""
        if number in self._running:
            self._running[number].kill()
        home = self.locate_data(number).parent
        etc = etc or self._memory / f"etc-{number}"
        self.locate_data(number).mkdir(parents=True, exist_ok=True)
        if not etc.exists():
            etc.mkdir(mode=0o755)
            for name in ("passwd", "group", "hosts", "nsswitch.conf", "ld.so.cache"):
                shutil.copy(f"/etc/{name}", etc)
            (etc / "machine-id").write_text(f"{number:032}\n")
            for name in ("pam.d", "security", "alternatives"):
                shutil.copytree(f"/etc/{name}", etc / name, symlinks=True)
        options = ["--unshare-pid", "--die-with-parent", "--cap-add", "ALL", "--ro-bind", "/", "/"]
        options += ["--dev", "/dev", "--proc", "/proc", "--bind", etc, "/etc"]
        for path in ("/opt", "/var/lib", "/mnt", "/root", "/home", "/run", "/tmp", ROOT):
            options += ["--tmpfs", path]
        (etc / "local-bin").mkdir(mode=0o755, exist_ok=True)
        options += ["--bind", etc / "local-bin", "/usr/local/bin"]
        python = sys.base_prefix  # the node's user must reach it
        options += ["--perms", "755", "--dir", python, "--ro-bind", python, python]
        options += ["--ro-bind", install_release(), "/opt/qkms", "--ro-bind", build_release(), "/opt/dist"]
        options += ["--bind", self.locate_data(number), "/var/lib/qkms"]
        options += ["--bind", self._memory / "backups", "/mnt/backups", "--bind", home, "/home/me"]
        options += ["--ro-bind", self._folder / "bin", "/opt/bin", "--chdir", "/opt/dist"]
        script = 'while read -r line; do sh -ec "$(cat ~/typed)" < /dev/null; echo ended with $?; done <> ~/enter'
        (home / "enter").unlink(missing_ok=True)
        os.mkfifo(home / "enter")
        variables = {"HOME": "/home/me", "PATH": "/opt/bin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
        log = home / "host.log"
        log.unlink(missing_ok=True)
        words = [shutil.which("bwrap"), *map(str, options), "sh", "-c", script]
        host = self._running[number] = Process(f"host-{number}", words, log, variables)
        host.start()
        self._cleanup.callback(host.kill)
        return self.type(number, command)

    def destroy(self, number):
        """Cuts a host's power, and erases its disks."""
        self._running.pop(number).kill()
        with (next(self.locate_data(number).glob("*/data/lock"))).open() as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)  # the node ends a moment after its host
        shutil.rmtree(self.locate_data(number).parent)
        shutil.rmtree(self._memory / f"etc-{number}")

    def type(self, number, command, status=0):
        """Runs a command as root on a host that has booted, and returns its output."""
        home = self.locate_data(number).parent
        log = home / "host.log"
        begin = len(log.read_text())
        (home / "typed").write_text(command)

        def read_output():
            if "ended with" not in (output := log.read_text()[begin:]):
                raise NotYet(output)
            return output

        with (home / "enter").open("r+b", 0) as keyboard:
            keyboard.write(b"\n")
            self._running[number].wait_ready(read_output, timeout_s=90)
        assert f"ended with {status}\n" in read_output(), f"{command}\n{read_output()}"
        return read_output()


@contextmanager
def open_hosts(folder, terminal):
    """Yields a shell of the class `terminal`, the hosts, and the folder with their system disks and backups."""
    if reason := unit_limits.missing():
        pytest.skip(reason)
    for name in ("bin", "safe"):
        (folder / name).mkdir()
    scripts = {"scp": SCP, "sudo": SUDO, "systemd-creds": CREDS, "systemctl": SYSTEMCTL}
    for name, text in scripts.items():
        (folder / "bin" / name).write_text(text)
        (folder / "bin" / name).chmod(0o755)
    with ExitStack() as cleanup:
        cleanup.enter_context(mock.patch.dict(os.environ, PATH=f"{folder / 'bin'}:{os.environ['PATH']}"))
        memory = Path(cleanup.enter_context(TemporaryDirectory(dir="/dev/shm")))
        shell = cleanup.enter_context(closing(terminal(folder, install_release() / "bin")))
        yield shell, Hosts(folder, memory, cleanup), memory
