"""Runs Ansible against the hosts of `hosts.py`."""

import os
import re
import subprocess
import sys

import pytest

from deployments.installed_wheel import ROOT
from runbooks.walkthrough import read_blocks

ANSIBLE = ROOT / ".tools/ansible/bin"
SHORT_WAY = "The short way, with Ansible"


def build_environment(home):
    if not (ANSIBLE / "ansible-playbook").exists():
        pytest.skip("Ansible is missing: run `make test-tools`")
    return {
        "HOME": str(home),
        "LANG": "C.UTF-8",
        "PATH": f"{ANSIBLE}:{os.environ['PATH']}",
        "PYTHONWARNINGS": "ignore",
        "ANSIBLE_PYTHON_INTERPRETER": "/usr/bin/python3",
        "ANSIBLE_REMOTE_USER": "root",
        "ANSIBLE_SSH_TRANSFER_METHOD": "piped",
    }


class Controller:
    """The operator's machine, with the release in `dist` and the cluster's files in `example`."""

    def __init__(self, shell, programs):
        self._shell = shell
        self.environment = build_environment(shell.folder)
        self.environment["PATH"] = f"{programs}:{self.environment['PATH']}"
        self.environment["QKMS_PROFILE"] = "monitor/profile.toml"

    def write_inventory(self, *replacements):
        """Writes the guide's inventory, with pairs of old and new texts. The hosts have their mounts already."""
        text = read_blocks("operate/deploy.md", SHORT_WAY)[1]
        text = re.sub("qkms_mounts=.*", f"qkms_python={sys.base_prefix}/bin/python3", text)
        for old, new in replacements:
            assert old in text
            text = text.replace(old, new)
        (self._shell.folder / "example/inventory.ini").write_text(self._shell.localize(text))

    def start(self, playbook, *options):
        return subprocess.Popen(
            ["ansible-playbook", "-i", "example/inventory.ini", f"dist/{playbook}.yml", *options],
            cwd=self._shell.folder,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )

    def play(self, playbook, *options, fails=False):
        """Returns the output."""
        process = self.start(playbook, *options)
        output, _ = process.communicate()
        print(output)
        assert bool(process.returncode) == fails
        return output

    def refuse(self, playbook, *options):
        """Returns the messages of a run that fails before its first change."""
        output = self.play(playbook, *options, fails=True)
        assert not list_changed(output)
        return "\n".join(re.findall(r"(?m)^fatal: .*", output))


def list_changed(output):
    assert "PLAY RECAP" in output
    return re.findall(r"(?m)^(\S+) +: ok=\d+ +changed=[1-9]", output)
