"""A clone or a reverted cluster forks the backups, and the steps of docs/operate/recovery.md lose no key."""

import json
import re
import shutil
import sys
from contextlib import closing
from pathlib import Path

import pytest

from qkms_client import Client
from qkms_client.backups.inventory import take_inventory
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from runbooks.walkthrough import Shell, by_hand, read_blocks

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

RUNBOOK = "operate/recovery.md", "The backups have forked"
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


def follow_runbook(shell, key):
    """Types the steps for a key of the other branch. Returns the id of that branch."""
    shell.wait_until("qkms status", r"^warning \[backup-forked\]")
    [own] = set(re.findall(r"this cluster's is (\w+)", shell.run("qkms status")))
    check, *blocks = (
        by_hand(each, "example/node-1/node.toml").replace("/mnt/", "") for each in read_blocks(*RUNBOOK)
    )
    [other] = set(re.findall(r"branch: +(\w+),", shell.run(check))) - {own}
    show, save, move = (each.replace("OTHER", other).replace("OWN", own) for each in blocks)
    assert f"create_key keys/{key}" in shell.run(show)
    shares = "".join(path.read_text() for path in (shell.folder / "shares").iterdir())
    recover, compare = save.splitlines()
    shell.run(recover.replace("letters", key), typed=shares)
    assert "keys/shared: disabled" in shell.run(compare, typed=shares, status=3).partition("To do by hand")[2]
    copy, rename = move.splitlines()
    shell.wait_until(f"{copy} && echo copied", "^copied$")
    shell.run(rename)
    shell.require_shown(*RUNBOOK)
    return other


def start_production(shell):
    for name in ("backups", "shares"):
        (shell.folder / name).mkdir()
    shell.run(f"qkms-node init --cluster example --node node-1=10.0.0.1 --backup-dir {shell.folder}/backups")
    shell.run(SERVE, "example")
    shell.run(f"export QKMS_PROFILE={shell.folder}/example/operator/profile.toml")
    create_keys(shell.folder / "example", "shared")
    shell.run("qkms recovery init --shares 2 --threshold 2 --out-dir shares")
    wait_for_key_counts(shell.folder / "backups", 1)


@pytest.mark.skipif(not shutil.which("jq"), reason="the runbook needs jq")
@pytest.mark.parametrize("has_new_shares", [pytest.param(False, marks=pytest.mark.soak), True])
def test_the_runbook_saves_the_keys_of_a_cluster_that_went_back(tmp_path, has_new_shares):
    with closing(Shell(tmp_path, Path(sys.executable).parent)) as shell:
        start_production(shell)
        shell.stop("example")
        shell.run("cp -a example snapshot")
        shell.run(SERVE, "example")
        if has_new_shares:
            old = re.search(r"set (\w+):", shell.run("qkms recovery show"))[1]
            shell.run(f"qkms recovery init --replace {old} --shares 2 --threshold 2 --out-dir shares")
        create_keys(tmp_path / "example", "letters", "missed")
        shell.run("echo -n secret | qkms encrypt letters > letter\nqkms keys disable shared")
        wait_for_key_counts(tmp_path / "backups", 3)
        shell.stop("example")
        shell.run("rm -r example && mv snapshot example")
        shell.run(SERVE, "example")
        wait_for_key_counts(tmp_path / "backups", 1, 3)

        other = follow_runbook(shell, "letters")
        shell.run("qkms keys enable letters\nqkms keys enable letters 1")
        assert shell.run("qkms decrypt letters < letter") == "secret"
        assert "recovered" in shell.run(
            f"cat shares/* | qkms backup recover backups/branch-{other} missed --branch {other}"
        )

        shell.run(read_blocks("operate/certificates.md", "Replace the CA")[0])
        assert "bundle.pem" in shell.run("qkms backup check backups --ca example/ca-2/ca.pem", status=6)
        shell.run("qkms backup check backups --ca example/ca-2/bundle.pem")


@pytest.mark.skipif(not shutil.which("jq"), reason="the runbook needs jq")
def test_a_clone_costs_production_no_key_and_a_restore_asks_for_the_branch(tmp_path):
    folder = tmp_path / "backups"
    with closing(Shell(tmp_path, Path(sys.executable).parent)) as shell:
        start_production(shell)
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
        follow_runbook(shell, "trial-0")
        wait_for_key_counts(folder, 5)
        audit = b"".join(path.read_bytes() for path in folder.glob("audit/*.jsonl"))
        assert b"trial-1" not in audit
        assert b'keys/c"' in audit
        shell.wait_until("qkms status", "backup-forked", 0)
