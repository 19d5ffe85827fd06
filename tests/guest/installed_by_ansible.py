"""Runs both playbooks with Debian's Ansible, and with real SSH, sudo, systemd and NFS, for `make test-guest`.

The guest is the operator's machine, the host of the only node, and the backup server. The tests run in order.
"""

import re
import shlex
from importlib.metadata import version

import pytest

from deployments.guest import Guest
from deployments.playbooks import SHORT_WAY, list_changed
from runbooks.documented_commands import ROOT
from runbooks.walkthrough import read_blocks, split_commands

pytestmark = pytest.mark.timeout(3600)

# The emulated CPU would need many minutes to install the libraries, so /opt/qkms keeps them.
PREPARE = r"""
    systemctl is-system-running --wait || true
    systemctl stop var-lib-qkms.mount mnt-backups.mount
    e2label "$(findfs LABEL=data)" qkms
    : > /etc/fstab
    mv /home/admin/dist/wheels/* /srv/index; rmdir /home/admin/dist/wheels
    printf '[global]\nno-index = true\nfind-links = /srv/index\n[install]\ncompile = false\n' > /etc/pip.conf
    echo '127.0.0.1 files.example.org' >> /etc/hosts
    mkdir /srv/qkms; echo '/srv/qkms 127.0.0.1(rw,no_subtree_check)' > /etc/exports
    systemctl daemon-reload; systemctl start ssh nfs-server
    sudo -iu admin sh -c 'ssh-keygen -q -t ed25519 -N "" -f ~/.ssh/id_ed25519; cp .ssh/*.pub .ssh/authorized_keys'
    echo 'StrictHostKeyChecking accept-new' >> /etc/ssh/ssh_config
"""
VARIABLES = "PATH=$PATH:/opt/qkms/bin QKMS_PROFILE=example/operator/profile.toml ANSIBLE_TIMEOUT=120"


def type_block(guest, block, status=0):
    """Types a block of the guide as the operator, for a cluster of one node on loopback."""
    block = re.sub(r" (--node |example/)node-[23]\S*|\nnode-[23] .*", "", block).replace("10.0.0.", "127.0.0.")
    return guest.run(f"sudo -u admin bash -ec {shlex.quote(f'cd; export {VARIABLES}; {block}')} 2>&1", status)


@pytest.fixture(scope="module")
def guest(tmp_path_factory):
    machine = Guest(tmp_path_factory.mktemp("guest"))
    machine.create_disks(ROOT / "var/guest")
    try:
        machine.boot()
        machine.run(PREPARE)
        yield machine
    finally:
        machine.cut_power()


def test_the_short_way_installs_the_last_release_under_the_tpm(guest):
    create, inventory, install, finish, _ = read_blocks("operate/deploy.md", SHORT_WAY)
    type_block(guest, f"{split_commands(create)[-1]}\ncat > example/inventory.ini <<END\n{inventory}END")
    assert "node-1 runs." in type_block(guest, f"{install.strip()} -e qkms_release=last -e qkms_tpm=true")
    *commands, check = split_commands(finish)
    type_block(guest, "\n".join(commands))
    type_block(guest, f"until {check} --timeout 2m; do sleep 3; done")
    guest.run("ls /srv/qkms/*.backup; test -L /etc/qkms/node-1/seal.key; test ! -e /run/qkms-new")
    guest.run("journalctl | grep qkms-new", status=1)  # Ansible logs the arguments of other tasks
    assert not list_changed(type_block(guest, split_commands(install)[-1]))


def test_the_short_way_upgrades_it(guest):
    type_block(guest, "qkms --timeout 2m keys create first; echo -n kept | qkms --timeout 2m encrypt first > kept")
    [upgrade] = read_blocks("operate/upgrade.md", SHORT_WAY)
    assert "fewer than three voters" in type_block(guest, upgrade, status=2)
    type_block(guest, f"{split_commands(upgrade)[-1]} -e qkms_accept_outage=true")
    assert version("qkms") in type_block(guest, "qkms --timeout 2m status")


def test_the_mounts_and_the_node_return_at_a_reboot(guest):
    guest.run("systemctl stop qkms-node@node-1; umount /mnt/backups; systemctl enable nfs-server")
    guest.shut_down()
    guest.boot()
    guest.run("until systemctl is-active qkms-node@node-1 && mountpoint /mnt/backups; do sleep 10; done")
    assert type_block(guest, "qkms --timeout 2m decrypt first < kept") == "kept"
