"""The stages in which machines are lost. A step without a block follows its page's sentence."""

import os
import re
import shutil
import time

from cluster_life.deployment import RETIRED, install_nodes, start_kme, use_topology, write_topology
from cluster_life.maintenance import replace_shares, run_replacement
from cluster_life.promises import encrypt_more
from cluster_life.protected_cluster import APPROVERS, VENDOR_CA, WITNESS
from qkms_client.cli.printing.failure import REFUSED
from runbooks.documented_commands import ROOT
from runbooks.pasted_differences import paste
from runbooks.walkthrough import split_commands
from sdk_programs.attached_service import KEY, LEASED

BACKUP_DELAY_S = 10
"""The manual promises that every change is in the backup folder after this time."""
ELSEWHERE = {"bin", "hosts", "vendor", "thieves", "shop", "legacy", "prometheus", *APPROVERS}
"""The folders that stand for other machines than the operator's."""


def lose_site(cluster):
    """The west has two of the four voters, and the survivor has missed a revocation and a key version."""
    shell = cluster.shell
    names = {"node-3": "east-2", "node-1": "west-1", "node-2": WITNESS}
    inspect, continue_alone, grow = cluster.read("troubleshooting", "Losing a majority of the nodes", names)
    shell.run("qkms cert issue service shop --ca safe/ca --dir late")
    cluster.steal("late", "late/shop.pem", "late/shop.key")
    cluster.type_at("east-2", "sudo systemctl stop qkms-node@east-2")
    shell.run(f"qkms cert revoke late/shop.pem\nqkms keys rotate {KEY}")
    encrypt_more(cluster, "west-1")
    time.sleep(BACKUP_DELAY_S)
    for node in ("west-1", "west-2"):
        cluster.steal_from(node)
        cluster.hosts.destroy(cluster.nodes.pop(node))
    shell.servers.pop("west").kill()

    assert "nothing was changed" in cluster.type_at("east-2", inspect, status=1)
    assert "this node lacks" in cluster.type_at("east-2", split_commands(continue_alone)[0], status=1)
    cluster.type_at("east-2", *cluster.read("recovery", "The survivor is behind its backups", names))
    cluster.hosts.destroy(cluster.nodes.pop(WITNESS))
    shell.wait_until("qkms status", "^history: ")
    _repeat_lost_revocations(cluster)
    cluster.service.wait_until_served()
    shell.wait_until("qkms root show", "never lowers the root's grade")
    shell.run("qkms root policy prefer_qkd")  # the lost machines are in other hands
    shell.wait_until("qkms root show", r"^\d+ +ACTIVE +PQC ")
    shell.run(f"qkms keys rotate {LEASED}")  # daily work goes on, under a root without QKD
    _grow_back(cluster, grow)


def _grow_back(cluster, block):
    shell = cluster.shell
    start_kme(cluster, "west")
    sign, west, witness = split_commands(block)
    shell.run(sign)
    run_replacement(cluster, west, "west-1", 1)
    run_replacement(cluster, witness, WITNESS, 3)
    write_topology(cluster)
    shell.wait_until("qkms root show", r"^\d+ +ACTIVE +QKD\+PQC ")
    shell.run("qkms root policy require_qkd")
    _, recover = cluster.read("recover-versions", "Save the keys of a second history", {"/mnt/backups": "copy"})
    [version] = re.findall(r"versions/(\d+): recovered", shell.run(recover, typed=cluster.shares))
    shell.run(f"qkms keys enable {KEY} {version}")
    replace_shares(cluster)
    for key in ("first", KEY, LEASED):
        if re.search(r" ACTIVE .* PQC ", shell.run(f"qkms keys versions {key}")):
            shell.run(f"qkms keys rotate {key}")


def lose_everything(cluster):
    """Every host and the operator's machine are erased, and the safe has only what backup.md lists."""
    time.sleep(BACKUP_DELAY_S)
    cluster.steal_from("east-2")
    for number in cluster.nodes.values():
        cluster.hosts.destroy(number)
    table = (ROOT / "docs/operate/backup.md").read_text().partition("## What to keep")[2].partition("##")[0]
    kept = re.findall(r"^\| `(\S+)` ", table, re.MULTILINE)
    _erase(cluster.folder / "safe", {*kept, VENDOR_CA})  # the topology file names the vendor's CA
    _erase(cluster.folder, {"safe", *ELSEWHERE})
    (cluster.folder / "safe").rename(cluster.folder / "example")
    cluster.names = {"/media/safe": "safe"}
    _restore(cluster)


def _restore(cluster):
    shell = cluster.shell
    cluster.locate_home("west-1").mkdir()
    cluster.hosts.run(cluster.nodes["west-1"], "true")
    _copy_backups(cluster, "west-1")
    in_west = {"profile.toml": "profile-west.toml"}
    _, _, init, copy, install, restore = cluster.read("restore", "Restore a cluster", in_west)
    assert "supply" not in shell.run(use_topology(init, "example"))
    install_nodes(cluster, copy, install)
    planned = shell.run(f"{restore.strip()} --dry-run", typed=cluster.shares, status=REFUSED)
    assert "may allow more than the lost cluster did" in planned
    _undo_differences(cluster, planned)
    with_old_certificate = restore.replace("example/operator/profile-west.toml", "alice/profile.toml")
    assert "dates from before" in shell.run(with_old_certificate, typed=cluster.shares, status=REFUSED)
    report = shell.run(restore, typed=cluster.shares)
    assert not re.search("^(Lost|To do by hand):|differs from", report, re.MULTILINE), report
    shell.run("export QKMS_PROFILE=$PWD/example/operator/profile.toml")
    replace_shares(cluster)


def _undo_differences(cluster, report):
    """The rule in the safe's outdated file must be the only difference."""
    assert f'access.rules now has {{principals = ["{RETIRED}"]' in report
    assert "may weaken its protection: access\n" in report, report
    cluster.shell.require_shown("operate/restore.md", "Undo the differences")
    for node in cluster.nodes:
        installed = f"/etc/qkms/{node}/node.toml"
        cluster.type_at(node, f"sudo cat {installed} > node.toml")
        copy = cluster.locate_home(node) / "node.toml"
        copy.write_text(paste(report, node, copy.read_text()))
        cluster.type_at(node, f"sudo tee {installed} < node.toml")
        cluster.type_at(node, *cluster.read("deploy", "systemd", {"node-1": node}))


def _repeat_lost_revocations(cluster):
    cluster.shell.wait_until(f"qkms backup check {cluster.backups}", r"^ +restore from: ", 2)
    _copy_backups(cluster, "east-2")
    report = cluster.follow("recovery", "Repeat lost revocations", typed=cluster.shares, status=REFUSED)
    cluster.shell.require_shown("operate/recovery.md", "Repeat lost revocations")
    for serial in re.findall(r"serial=(\w+)", report.partition("To do by hand")[2]):
        cluster.shell.run(f"qkms cert revoke --serial {serial}")


def _copy_backups(cluster, node):
    pack, unpack, *_ = cluster.read("restore", "Restore a cluster")
    cluster.type_at(node, pack)
    shutil.move(cluster.locate_home(node) / "backups.tar", cluster.folder)
    cluster.shell.run(unpack)


def _erase(folder, kept):
    for path in folder.iterdir():
        if path.name not in kept:
            (shutil.rmtree if path.is_dir() else os.unlink)(path)
