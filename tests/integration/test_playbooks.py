"""The playbooks refuse what is unsafe before their first change. `make test-playbooks` runs them to the end."""

import shlex
import shutil
import subprocess

import pytest

from deployments.hosts import open_hosts
from deployments.installed_programs import BIN
from deployments.installed_wheel import ROOT
from deployments.playbooks import SHORT_WAY, Controller, build_environment
from runbooks.walkthrough import Shell, read_blocks, split_commands

pytestmark = [pytest.mark.slow, pytest.mark.unforked]


@pytest.fixture
def site(tmp_path):
    """Three bare hosts, and a release without its wheels, which no test here gets as far as copying."""
    with open_hosts(tmp_path, Shell, BIN) as (shell, hosts, _):
        ansible = Controller(shell, BIN)
        shutil.copytree(ROOT / "examples/ansible", tmp_path / "dist")
        shell.run("echo ./qkms-1.2.3-py3-none-any.whl > requirements.txt && sha256sum *.* > SHA256SUMS", at="dist")
        shell.run(split_commands(read_blocks("operate/deploy.md", SHORT_WAY)[0])[-1])
        ansible.write_inventory()
        for number in (1, 2, 3):
            hosts.run(number, "true")
        yield shell, hosts, ansible
        assert not list(tmp_path.glob("hosts/*/programs/*"))


def test_ansible_lint_accepts_the_playbooks(tmp_path):
    folder = shutil.copytree(ROOT / "examples/ansible", tmp_path / "playbooks")
    command = ["ansible-lint", "--offline", "--strict", "install.yml", "upgrade.yml"]
    subprocess.run(command, cwd=folder, env=build_environment(tmp_path), stdin=subprocess.DEVNULL, check=True)


def test_a_wrong_inventory_an_unreachable_host_and_a_damaged_release_are_refused(site):
    shell, hosts, ansible = site
    ansible.write_inventory(("10.0.0.3", "10.0.0.9"))
    assert "No route to host" in ansible.refuse("install")

    ansible.write_inventory()
    hosts.type(1, "mkdir -p /etc/qkms/other; touch /etc/qkms/other/node.toml")
    hosts.type(2, "systemd-sysusers --inline 'u qkms 700'")
    shell.run("""sed -i 's/^listen = "10.0.0.3/listen = "192.0.2.3/' example/node-3/node.toml""")
    messages = ansible.refuse("install")
    for problem in ("This host has other.", "cannot get the id 861", "lacks the address in the folder node-3"):
        assert problem in messages

    shell.run("echo >> dist/requirements.txt")
    assert "requirements.txt: FAILED" in ansible.refuse("upgrade")


def test_a_host_with_an_old_glibc_is_refused(site):
    _, hosts, ansible = site
    code = "import platform, sys; platform.libc_ver = lambda: ('glibc', '2.28'); exec(sys.argv[1])"
    script = shlex.quote(f'#!/bin/sh\nexec python3 -Ic "{code}" "$2"')
    for number in (1, 2, 3):
        hosts.type(number, f"echo {script} > /etc/old-python; chmod +x /etc/old-python")
    messages = ansible.refuse("install", "-e", "qkms_python=/etc/old-python")
    assert "has glibc 2.28, but a node needs 2.34" in messages


def test_no_second_cluster_is_founded(site):
    shell, _, ansible = site
    assert ansible.play("install", "--check").count("would get qkms 1.2.3") == 3
    assert "The cluster may exist already" in ansible.refuse("install", "--limit", "node-1")
    shell.run("touch example/node-2/installed")
    assert "The cluster may exist already" in ansible.refuse("install")
