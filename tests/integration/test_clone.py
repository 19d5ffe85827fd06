"""A clone that shares production's backup folder, and the steps of docs/operate/recovery.md against it."""

import json
import re
import shutil
import sys
from contextlib import closing
from pathlib import Path

import pytest

from qkms_client import Client
from qkms_client.formats.inventory import take_inventory
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from runbooks.walkthrough import Shell, by_hand, read_blocks

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

SERVE = "qkms-node serve --config node-1/node.toml"


def wait_for_key_counts(folder, *counts):
    def probe():
        found = sorted(each.reaches[0].key_count for each in take_inventory(folder).histories if each.reaches)
        if found != list(counts):
            raise NotYet(f"the branches have {found} keys")

    wait_for("the backups", probe, 60)


def create_keys(home, *names):
    with Client.from_profile(home / "operator/profile.toml") as kms:
        for name in names:
            kms.create_key(name, timeout=patient(60))


@pytest.mark.skipif(not shutil.which("jq"), reason="the runbook needs jq")
def test_a_clone_costs_production_no_key_and_a_restore_asks_for_the_branch(tmp_path):
    folder = tmp_path / "backups"
    folder.mkdir()
    (tmp_path / "shares").mkdir()
    with closing(Shell(tmp_path, Path(sys.executable).parent)) as shell:
        shell.run(f"qkms-node init --cluster example --node node-1=10.0.0.1 --backup-dir {folder}")
        shell.run(SERVE, "example")
        shell.run(f"export QKMS_PROFILE={tmp_path}/example/operator/profile.toml")
        create_keys(tmp_path / "example", "shared")
        shell.run("qkms recovery init --shares 2 --threshold 2 --out-dir shares")
        wait_for_key_counts(folder, 1)
        [before_fork] = folder.glob("*.backup")
        shell.stop("example")
        clone = shutil.copytree(tmp_path / "example", tmp_path / "clone")
        for name, first_line in (("node-1/node.toml", ""), ("operator/profile.toml", "pin_endpoints = true\n")):
            (clone / name).write_text(first_line + (clone / name).read_text().replace(":9", ":8"))
        shell.run(SERVE, "clone")
        shell.run(SERVE, "example")
        create_keys(clone, *(f"trial-{number}" for number in range(20)))
        shell.run("qkms --profile clone/operator/profile.toml keys disable shared")
        create_keys(tmp_path / "example", "a", "b", "c")
        wait_for_key_counts(folder, 4, 21)

        shares = " ".join(f"--share-file {path}" for path in (tmp_path / "shares").iterdir())
        for words in (f"restore {folder}", f"restore {before_fork}", f"recover {folder} a"):
            assert "--branch" in shell.run(f"! qkms backup {words} --dry-run {shares}")
        shell.wait_until("qkms status", r"^warning \[backup-forked\]")
        [own] = set(re.findall(r"this cluster's is (\w+)", shell.run("qkms status")))
        for source in (folder, before_fork):
            shell.run(f"qkms backup restore {source} --branch {own} --dry-run --json {shares} > plan", status=3)
            report = json.loads((tmp_path / "plan").read_text())
            assert (report["restored"]["keys"], report["lost"]) == (4, [])

        shell.stop("clone")
        blocks = read_blocks("operate/recovery.md", "A clone has written to the backup folder")
        check, delete = (by_hand(each, "example/node-1/node.toml").replace("/mnt/", "") for each in blocks)
        [other] = set(re.findall(r"branch: +(\w+),", shell.run(check))) - {own}
        shell.run(delete.replace("CLONE", other))
        shell.require_shown("operate/recovery.md", "A clone has written to the backup folder")
        wait_for_key_counts(folder, 4)
        audit = b"".join(path.read_bytes() for path in folder.glob("audit/*.jsonl"))
        assert b"trial-" not in audit
        assert b'keys/c"' in audit
        shell.wait_until("qkms status", "backup-forked", 0)
