"""Runs the playbooks on the hosts of tests/life/nspawn/hosts, which describes them."""

import re
import subprocess

from deployments.installed_wheel import ROOT
from qkms_dev.cluster.waits import NotYet, wait_for
from runbooks.walkthrough import read_blocks

SHORT_WAY = "The short way, with Ansible"


class Site:
    """Hosts on a network of their own. The operator's machine has the cluster's files in `example`."""

    def __init__(self, folder):
        self.command = ["env", f"QKMS_HOSTS={folder}", ROOT / "tests/life/nspawn/hosts"]
        self.home = folder / "desk/home"

    def control(self, *words):
        subprocess.run([*self.command, *map(str, words)], stdin=subprocess.DEVNULL, check=True)

    def start(self, script, on="desk"):
        return subprocess.Popen(
            [*self.command, "ssh", str(on), f"set -eo pipefail\n{script}"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def run(self, script, on="desk", typed="", fails=False):
        """Runs a script as the operator until its first failure, and returns its output."""
        return finish(self.start(script, on), typed, fails)

    def wait_until(self, script, pattern, on="desk"):
        """Repeats a script until its output matches, and returns that output."""

        def probe():
            output, _ = self.start(script, on).communicate()
            if not re.search(pattern, output):
                raise NotYet(output)
            return output

        return wait_for(f"{script} to print {pattern}", probe, 60, poll_s=1)

    def write_inventory(self, *replacements):
        """Writes the guide's inventory, with pairs of old and new texts."""
        text = read_blocks("operate/deploy.md", SHORT_WAY)[1]
        for old, new in replacements:
            assert old in text
            text = text.replace(old, new)
        self.run("cat > example/inventory.ini", typed=text)

    def start_playbook(self, playbook, *options, newest=False):
        program = "/opt/newest/bin/ansible-playbook" if newest else "ansible-playbook"
        arguments = f"-i example/inventory.ini dist/{playbook}.yml {' '.join(options)}"
        return self.start(f"echo $$ > playbook.pid; QKMS_PROFILE=monitor/profile.toml {program} {arguments}")

    def play(self, playbook, *options, newest=False, fails=False):
        """Returns the output."""
        return finish(self.start_playbook(playbook, *options, newest=newest), fails=fails)

    def refuse(self, playbook, *options, newest=False):
        """Returns the messages of a run that fails before its first change."""
        output = self.play(playbook, *options, newest=newest, fails=True)
        assert not list_changed(output)
        return read_failures(output)


def finish(process, typed="", fails=False):
    output, _ = process.communicate(typed)
    print(f"{process.args[-2]}$ {process.args[-1]}\n{output}")
    assert bool(process.returncode) == fails
    return output


def read_failures(output):
    return "\n".join(re.findall(r"(?m)^fatal: .*(?:\n .*)*", output))


def list_changed(output):
    assert "PLAY RECAP" in output
    return re.findall(r"(?m)^(\S+) +: ok=\d+ +changed=[1-9]", output)
