"""Follows the manual on a machine with a real systemd. `make test-guest` runs this before a release.

The tests are steps in the life of one node, so they run in order. The guest is also the operator's machine.
The name of this file keeps it out of the other suites, because the emulated CPU needs many minutes.
"""

import re
import shlex

import pytest

from deployments.guest import Guest
from runbooks.documented_commands import ROOT
from runbooks.walkthrough import read_blocks, split_commands

pytestmark = pytest.mark.timeout(3600)

UNIT = "qkms-node@node-1"
CONFIG = "/etc/qkms/node-1/node.toml"
QKMS = "qkms --profile /home/admin/dist/example/operator/profile.toml --timeout 2m"


def type_block(guest, block, status=0):
    """Types commands as the operator, in the release's folder."""
    script = f"cd ~/dist; PATH=$PATH:/opt/qkms/bin\n{block}"
    return guest.run(f"sudo -u admin bash -ec {shlex.quote(script)}", status)


def wait_until(guest, condition):
    guest.run(f"until {condition}; do sleep 3; done")


def read_step(heading):
    """Returns a step of deploy.md for a cluster of one node, on loopback."""
    block = "".join(read_blocks("operate/deploy.md", heading))
    return re.sub(r" (--node |example/)node-[23]\S*", "", block).replace("10.0.0.", "127.0.0.")


def require_service(guest):
    wait_until(guest, f"systemctl is-active --quiet {UNIT}")
    assert guest.run(f"{QKMS} decrypt first < /root/kept") == "kept"


def wait_for_status(guest, pattern):
    wait_until(guest, f"{QKMS} status 2>&1 | tee /dev/stderr | grep {shlex.quote(pattern)}")


def check_backups(guest):
    assert ": current" in type_block(guest, read_blocks("operate/backup.md", "Check a folder")[0])


@pytest.fixture(scope="module")
def guest(tmp_path_factory):
    machine = Guest(tmp_path_factory.mktemp("guest"))
    machine.create_disks(ROOT / "var/guest")
    try:
        machine.boot()
        machine.run(
            "systemctl is-system-running --wait || true; systemctl start var-lib-qkms.mount mnt-backups.mount"
        )
        yield machine
    finally:
        machine.cut_power()


def test_the_deployment_ends_at_ok(guest):
    init, _ = split_commands(read_step("Create the cluster"))
    _, install = split_commands(read_step("Start the nodes"))  # build-image has run pip
    type_block(guest, f"{init}\ncp -r example/node-1 ~")
    assert "warning" not in type_block(guest, f"{install}\nrm -r ~/node-1")
    move, _ = split_commands(read_step("Check the result"))
    type_block(guest, read_step("Create the first key and the shares") + read_step("Add a service") + move)
    wait_for_status(guest, "^OK")
    guest.run(f"echo -n kept | {QKMS} encrypt first > /root/kept; sync")
    check_backups(guest)


def test_a_misspelt_field_fails_the_check_and_is_an_error_in_the_journal(guest):
    [block] = read_blocks("operate/deploy.md", "systemd")
    check, restart, health = split_commands(block)
    guest.run(f"sed -i s/^data_dir/data_dri/ {CONFIG}")
    assert "data_dri" in type_block(guest, check, status=2)
    type_block(guest, health)
    guest.run(f"systemctl reload {UNIT}")
    wait_until(guest, f"journalctl -u {UNIT} -p err -o cat | grep '^{{.*data_dri.*node.reload_failed'")
    type_block(guest, restart, status=1)
    wait_until(guest, f"journalctl -u {UNIT} -p err -o cat | grep '^qkms-node: .*data_dri'")
    assert "node.ready" not in guest.run(f"journalctl -u {UNIT} -p warning")
    guest.run(f"sed -i s/^data_dri/data_dir/ {CONFIG}")


def test_the_node_starts_at_a_reboot(guest):
    guest.shut_down()
    guest.boot()
    require_service(guest)


def test_a_write_survives_a_power_cut_and_the_node_starts_with_a_late_disk(guest):
    guest.run(f"{QKMS} keys create last")
    guest.cut_power()
    guest.boot(attached=("backups",))
    wait_until(guest, f"journalctl -b -u {UNIT} | grep 'Dependency failed'")
    guest.attach("data")
    wait_until(guest, "mount /var/lib/qkms; mountpoint /var/lib/qkms")  # nofail hides a missing disk
    require_service(guest)
    guest.run(f"echo data | {QKMS} encrypt last > /dev/null")


def test_the_node_starts_without_its_backup_mount_and_with_one_that_refuses_root(guest):
    guest.run("cp -a /mnt/backups /srv/qkms-backups; rmdir /srv/qkms-backups/lost+found; umount -l /mnt/backups")
    guest.run(f"systemctl restart {UNIT}")
    wait_for_status(guest, "backup-failing.*sudo -u qkms touch")
    guest.run(r"printf '[bucket]\ntype = alias\nremote = /srv\n' > /etc/qkms/rclone.conf")
    type_block(guest, read_blocks("reference/backups.md", "Mount a bucket")[1])
    assert "Permission denied" in guest.run("stat /mnt/backups", status=1)
    wait_for_status(guest, "^OK")
    guest.run(f"systemctl restart {UNIT}; {QKMS} keys rotate first")
    wait_for_status(guest, "^OK")
    check_backups(guest)


def test_the_node_is_upgraded_and_serves_while_the_nfs_server_is_down(guest):
    guest.run("""
        umount -l /mnt/backups
        echo '/srv/qkms-backups 127.0.0.1(rw,no_subtree_check,fsid=0)' > /etc/exports
        systemctl start nfs-server
        mount -t nfs4 -o noac 127.0.0.1:/ /mnt/backups
        rpc.nfsd 0
    """)
    *_, stop, _, _, install = split_commands("".join(read_blocks("operate/upgrade.md", "Rolling upgrade")))
    assert "/mnt/backups has not responded" in type_block(guest, f"{stop}\n{install}")
    require_service(guest)
    guest.run(f"{QKMS} keys rotate first")
    wait_for_status(guest, "backup-failing")
    guest.run("rpc.nfsd 2")
    wait_for_status(guest, "^OK")


def test_the_mounts_of_the_manual_return_at_a_boot(guest):
    [fstab] = read_blocks("operate/hosts.md", "Mount the data disk and the backup folder")
    guest.run(f"""
        systemctl stop {UNIT}
        cp -a /srv/qkms-backups /srv/qkms
        umount /mnt/backups /var/lib/qkms
        e2label "$(findfs LABEL=data)" qkms
        echo {shlex.quote(fstab)} > /etc/fstab
        echo '127.0.0.1 files.example.org' >> /etc/hosts
        echo '/srv/qkms 127.0.0.1(rw,no_subtree_check)' > /etc/exports
        systemctl enable --no-reload nfs-server
    """)
    guest.shut_down()
    guest.boot()
    wait_until(guest, "findmnt --types nfs4 /mnt/backups")
    require_service(guest)


def test_a_stopped_node_with_a_tpm_is_checked_and_installed_again(guest):
    guest.run(f"systemctl stop {UNIT}")
    install = read_blocks("operate/seals.md", "A machine with one disk")[0].replace("node-1", "tpm/node-2")
    type_block(guest, "cd /dev/shm; qkms-node init --cluster tpm --node node-2=127.0.0.2")
    assert "warning" not in type_block(guest, install)
    qkms = "qkms --profile /dev/shm/tpm/operator/profile.toml --timeout 2m"
    type_block(guest, f"{qkms} keys create first; sudo systemctl stop qkms-node@node-2")
    assert "warning" not in type_block(guest, "sudo qkms-node check --config /etc/qkms/node-2/node.toml")
    guest.run("test ! -e /etc/qkms/node-2/seal.key")
    assert "warning" not in type_block(guest, install.replace(" --tpm", ""))
    type_block(guest, f"echo data | {qkms} encrypt first > /dev/null")
