"""Ansible installs the last release on hosts without an index, and upgrades them while a service calls.

`make test-playbooks` runs this before a release. The tests are steps in the life of one cluster, so they run in
order. The name of this file keeps it out of the other suites.
"""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import closing
from importlib.metadata import version

import pytest

from deployments.hosts import open_hosts
from deployments.installed_wheel import ROOT, UV
from deployments.playbooks import SHORT_WAY, Controller, list_changed
from qkms_dev.cluster.waits import NotYet, wait_for
from real_clusters import released
from runbooks.walkthrough import Shell, read_blocks, split_commands
from sdk_programs.attached_service import KEY, LEASED, AttachedService

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(1800)]

LAST = "--extra-vars=qkms_release=last"
IMPATIENT = "--extra-vars=qkms_tries=3"
WITH_WITNESS = ("node-3 ansible_host=10.0.0.3", "tie-1 ansible_host=10.0.0.4")
OK = r"^OK: .*can take 1 node failure"
CREATE, _, _, FINISH, CRONTAB = read_blocks("operate/deploy.md", SHORT_WAY)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("playbooks")
    programs = released.install(released.LAST).parent
    for name, source in (("last", released.build_files()), ("dist", ROOT / "dist")):
        pip = [UV, "tool", "run", "--python", sys.executable, "pip"]
        download = [*pip, "download", "--quiet", "-r", "requirements.txt", "--dest", "wheels"]
        subprocess.run(download, cwd=shutil.copytree(source, folder / name), check=True)
    with open_hosts(folder, Shell, programs) as (shell, hosts, _):
        shell.run(f"mkdir .local && ln -s {programs} .local/bin")
        shell.run(split_commands(CREATE)[-1])
        for number in (1, 2, 3, 4):
            hosts.run(number, "true")
        yield shell, hosts, Controller(shell, programs)


@pytest.fixture(scope="module")
def service(site):
    shell, *_ = site
    shell.run(f"qkms keys create {KEY}\nqkms keys create {LEASED} --allow-leases")
    profile = shell.folder / "example/operator/profile.toml"
    with closing(AttachedService(profile, released.install(released.LAST))) as running:
        running.wait_until_served()
        yield running


def read_pids(hosts, *numbers):
    return [hosts.type(number, "systemctl is-active; cat /run/node.pid") for number in numbers]


def test_a_host_that_is_listed_twice_and_an_inventory_without_the_group_are_refused(site):
    *_, ansible = site
    ansible.write_inventory(("10.0.0.3", "10.0.0.2"))
    assert "Two names" in ansible.refuse("install", LAST)
    ansible.write_inventory(("[qkms", "[kms"))
    assert "no hosts in the group qkms" in ansible.refuse("install", LAST)


def test_a_folder_that_cannot_be_read_whole_is_refused(site):
    shell, _, ansible = site
    ansible.write_inventory()
    shell.run("ln -s unmounted example/node-3/kme.key")
    assert "kme.key" in ansible.refuse("install", LAST)
    shell.run("rm example/node-3/kme.key")


def test_a_failed_installation_shows_and_leaves_no_secret(site):
    shell, hosts, ansible = site
    ansible.write_inventory()
    shell.run("sed -i s/^data_dir/data_dri/ example/node-3/node.toml")
    output = ansible.play("install", LAST, "-vvv", "--diff", fails=True)
    assert "journalctl --unit qkms-node@node-3" in output
    assert not re.search(r"(?:[A-Za-z0-9+/]{76}\\n){8}", output), "an encoded folder is in the output"
    paths = [path for end in ("key", "passphrase") for path in shell.folder.glob(f"example/node-*/*.{end}")]
    assert len(paths) == 7
    secrets = [max(path.read_text().splitlines(), key=len) for path in paths]
    assert not any(secret in output for secret in secrets)
    for number in (1, 2, 3):
        patterns = " ".join(f"-e '{secret}'" for secret in secrets)
        hosts.type(number, f"grep -rlF --exclude=typed {patterns} /tmp /run /dev/shm /root /home", status=1)
        assert "Ansiball" not in hosts.type(number, "find /tmp /root /home -name 'Ansiball*'")


def test_the_installation_continues_a_day_later_and_ends_at_ok(site):
    shell, hosts, ansible = site
    hosts.type(3, "date -d yesterday +%s > /etc/qkms/node-3/bootstrap")
    shell.run("sed -i s/^data_dri/data_dir/ example/node-3/node.toml")
    shell.run("rm example/node-1/installed")  # as after an interruption
    assert list_changed(ansible.play("install", LAST)) == ["node-1", "node-3"]
    shell.run("test -e example/node-1/installed")
    *commands, check = split_commands(FINISH.replace("/media/safe", "safe"))
    shell.run("\n".join(commands))
    shell.wait_until(check, OK)
    for job in re.findall(r"out=.*", CRONTAB):
        shell.wait_until(job, r"\A\Z")
    assert not list_changed(ansible.play("install"))
    shell.run(f"mkdir again && cd again && {split_commands(CREATE)[-1]}")
    assert "is not from your folder" in ansible.refuse("install", "-e", "qkms_cluster=again/example")


def test_a_stopped_node_is_reported_and_an_erased_host_is_refused(site):
    shell, hosts, ansible = site
    hosts.type(3, "systemctl stop qkms-node@node-3")
    shell.wait_until(re.findall(r"out=.*", CRONTAB)[0], "^WARNING")
    assert "node-3 is installed, but does not run" in ansible.refuse("install")
    hosts.destroy(3)
    hosts.run(3, "true")
    shell.run("rm safe/node-3/installed")  # as after an installation by hand
    assert "The cluster may exist already" in ansible.refuse("install", "-e", "qkms_cluster=safe")
    assert "This host has no node" in ansible.refuse("upgrade")


def test_no_node_is_stopped_that_the_cluster_needs(site):
    shell, hosts, ansible = site
    before = read_pids(hosts, 1, 2)
    assert '"The cluster cannot spare node-1' in ansible.play("upgrade", IMPATIENT, "--limit=node-1", fails=True)
    shell.run("qkms cluster remove node-3 --yes")
    ansible.write_inventory((WITH_WITNESS[0], ""))
    assert "qkms_accept_outage" in ansible.refuse("upgrade")
    assert read_pids(hosts, 1, 2) == before


def test_a_witness_joins(site):
    shell, _, ansible = site
    printed = shell.run(
        "qkms cluster add tie-1 --witness --raft-address 10.0.0.4:9101 --rpc-address 10.0.0.4:9201"
    )
    [join] = re.findall(r"qkms-node join (?:.*\\\n)*.*", printed)
    shell.run(join, at="example", typed=re.findall(r"tie-1\.\S{20,}", printed)[0])
    assert "The inventory must list" in ansible.refuse("upgrade")
    ansible.write_inventory(WITH_WITNESS)
    assert list_changed(ansible.play("install", LAST)) == ["tie-1"]
    shell.run("qkms cluster promote tie-1")
    shell.wait_until("qkms status", r"\A.*can take 1 node failure")


def test_check_changes_nothing_and_the_hosts_of_another_cluster_are_refused(site):
    _, hosts, ansible = site
    listing = "find /etc /opt/qkms -path '*__pycache__*' -o -type f -printf '%p %T@\\n' | sort | sha256sum"
    before = hosts.type(2, listing), read_pids(hosts, 1, 2, 4)
    assert ansible.play("upgrade", "--check").count("would get qkms") == 3
    assert (hosts.type(2, listing), read_pids(hosts, 1, 2, 4)) == before
    hosts.type(2, """sed -i 's/^id = "example"/id = "staging"/' /etc/qkms/node-2/node.toml""")
    assert "your profile's cluster example" in ansible.refuse("upgrade")
    hosts.type(2, """sed -i 's/^id = "staging"/id = "example"/' /etc/qkms/node-2/node.toml""")


def test_an_upgrade_ends_at_a_failure_in_the_middle(site, service):
    shell, hosts, ansible = site
    shell.run(split_commands(*read_blocks("operate/upgrade.md", SHORT_WAY))[0])
    before = read_pids(hosts, 4)
    hosts.type(2, "sed -i s/^data_dir/data_dri/ /etc/qkms/node-2/node.toml")
    assert re.search("fatal: .*data_dri.*has ended at node-2", ansible.play("upgrade", fails=True))
    assert read_pids(hosts, 4) == before
    service.wait_until_served()


def test_an_interrupted_upgrade_continues_and_ends_at_a_sealed_node(site, service):
    shell, hosts, ansible = site
    before = read_pids(hosts, 1, 4)
    hosts.type(2, "sed -i s/^data_dri/data_dir/ /etc/qkms/node-2/node.toml")

    def require_pip():
        if "pip" not in hosts.type(2, "pgrep -af force-reinstal[l] || true"):
            raise NotYet("pip has not started")

    running = ansible.start("upgrade")
    wait_for("pip", require_pip, 600, poll_s=1)
    os.killpg(running.pid, signal.SIGINT)
    running.communicate()
    ansible.play("upgrade", "--limit=node-2")
    shell.run("qkms seal --node node-2")
    assert re.search("fatal: .*node-sealed.*qkms unseal", ansible.play("upgrade", IMPATIENT, fails=True))
    assert read_pids(hosts, 1, 4) == before
    shell.run("qkms unseal --node node-2")


def test_the_upgrade_finishes_and_no_call_has_failed(site, service):
    shell, _, ansible = site
    assert list_changed(ansible.play("upgrade")) == ["tie-1"]
    statuses = json.loads(shell.run("qkms status --json 2> /dev/null"))
    assert {statuses[node]["version"] for node in ("node-1", "node-2", "tie-1")} == {version("qkms")}
    shell.wait_until("qkms status", "upgrade-pending", 0)
    assert not list_changed(ansible.play("upgrade"))
    assert "the newer" in ansible.refuse("upgrade", LAST)
    service.wait_until_served()
    print(sum("served" in line for line in service.lines), "rounds of four calls were served")
    assert not service.errors
