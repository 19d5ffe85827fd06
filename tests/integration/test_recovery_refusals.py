"""No recovery loses what the node's own backup folder has, and each refusal names a way that works."""

import re
import shutil
from contextlib import closing

import pytest

from deployments.installed_programs import BIN
from qkms_client.cli.printing.failure import REFUSED
from runbooks.walkthrough import Shell, by_hand, read_blocks

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

NODES = ("node-1", "node-2", "node-3")
SERVE = "qkms-node serve --config node.toml"
BEHIND = "The survivor is behind its backups"
OLD_RULE = """
[[access.rules]]
principals = ["spiffe://example/service/retired"]
actions = ["crypto.decrypt"]
keys = ["*"]
"""


def lose_all(shell):
    for home in list(shell.servers):
        shell.servers.pop(home).kill()


def test_no_recovery_loses_what_the_backup_folder_has(tmp_path):
    with closing(Shell(tmp_path, BIN)) as shell:
        nodes = " ".join(f"--node {node}=10.0.0.{node[-1]}" for node in NODES)
        shell.run(f"mkdir backups shares\nqkms-node init --cluster example {nodes} --backup-dir backups")
        shutil.copytree(tmp_path / "example", tmp_path / "safe")
        for node in NODES:
            shell.run(SERVE, f"example/{node}")
        shell.run("export QKMS_PROFILE=example/operator/profile.toml\nqkms keys create first --timeout 2m")
        shell.run("qkms recovery init --out-dir shares\nqkms backup save saved.backup")
        shares = " ".join(f"--share-file {path}" for path in sorted((tmp_path / "shares").glob("*.txt"))[:3])
        shell.stop("example/node-3")
        shell.run("qkms keys create newer\necho -n secret | qkms encrypt newer > newer.bin")
        shell.wait_until("qkms backup check backups", "reaches: .* 2 keys")
        lose_all(shell)

        alone = "qkms-node continue-alone --config example/node-3/node.toml"
        assert re.search("log ends with entry.*will refuse", shell.run(alone, status=1), re.DOTALL)
        assert "--yes --ignore-newer-backups" in shell.run(f"{alone} --yes --ignore-unreadable-backups", status=1)
        shell.require_shown("operate/recovery.md", BEHIND)
        [anyway] = read_blocks("operate/recovery.md", BEHIND)
        steps = shell.run(by_hand(anyway, "example/node-3/node.toml").splitlines()[0])
        assert "qkms cluster replace node-1 node-1 --ca FOLDER" in steps

        shell.run(SERVE, "safe/node-1")
        shell.wait_until("qkms status", "node-1 bootstraps no new cluster, because .*backups has changes")
        lose_all(shell)

        outdated = tmp_path / "safe/node-1/node.toml"
        outdated.write_text(outdated.read_text() + OLD_RULE)
        init = "qkms-node init --ca safe/ca --for-restore --dir new --inherit safe/node-1/node.toml"
        shell.run(f"{init} --backup-dir backups --node node-1=10.0.0.1")
        shell.run(SERVE, "new/node-1")
        shell.run("export QKMS_PROFILE=new/operator/profile.toml")
        refusal = shell.run(f"qkms backup restore saved.backup {shares}", status=REFUSED)
        assert "add --ignore-newer-backups" in refusal
        assert "add --accept-differences" in refusal
        shell.require_shown("operate/restore.md", "The backup folder has newer changes")
        waived = "--ignore-newer-backups --accept-differences --dry-run"
        assert "would accept" in shell.run(f"qkms backup restore saved.backup {shares} {waived}")
        assert "--ignore-newer-backups" not in shell.run(f"qkms backup restore backups {shares}", status=REFUSED)
        shell.run(f"qkms backup restore backups {shares} --accept-differences")
        assert shell.run("qkms decrypt newer < newer.bin") == "secret"


def test_no_restore_loses_what_the_folder_of_another_node_has(tmp_path):
    def start(cluster):
        for node in NODES:
            config = tmp_path / cluster / node / "node.toml"
            config.write_text(config.read_text().replace('/backups"', f'/backups/{node}"'))
            (tmp_path / "backups" / node).mkdir(exist_ok=True)
            shell.run(SERVE, f"{cluster}/{node}")
        shell.run(f"export QKMS_PROFILE={cluster}/operator/profile.toml")

    with closing(Shell(tmp_path, BIN)) as shell:
        nodes = " ".join(f"--node {node}=10.0.0.{node[-1]}" for node in NODES) + " --backup-dir backups"
        shell.run(f"mkdir backups shares\nqkms-node init --cluster example {nodes}")
        start("example")
        shell.run("qkms keys create first --timeout 2m\nqkms recovery init --out-dir shares")
        shares = " ".join(f"--share-file {path}" for path in sorted((tmp_path / "shares").glob("*.txt"))[:3])
        shell.wait_until("qkms backup check backups/node-1", "reaches: .* 1 key")
        shell.stop("example/node-1")
        shell.run("qkms keys create newer --timeout 2m")
        for node in NODES[1:]:
            shell.wait_until(f"qkms backup check backups/{node}", "reaches: .* 2 keys")
        lose_all(shell)

        shell.run(f"qkms-node init --ca example/ca --for-restore --dir new {nodes}")
        start("new")
        refusal = shell.run(f"qkms backup restore backups/node-1 --node node-1 {shares}", status=REFUSED)
        newest = re.search(r"the backup folder of (\S+) has later changes", refusal)[1]
        shell.run(f"qkms backup restore backups/{newest} --node node-1 {shares}")
        shell.run("qkms keys get newer")
