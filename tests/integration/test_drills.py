"""The drills of docs/operate/drills.md decrypt production's data, and leave no way into production."""

import os
import re
import shutil
import signal
import subprocess
import sys
import time
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from qkms.pki.authority import Authority
from qkms_client import Client, errors, load_profile
from qkms_dev.cluster.waits import patient
from runbooks.runbook_cluster import NODES, open_runbook_cluster
from runbooks.walkthrough import Shell, read_blocks

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

PAGE = "operate/drills.md"
PROGRAMS = Path(sys.executable).parent


@pytest.fixture(scope="module")
def production(tmp_path_factory):
    """A cluster with `drill.bin`, the `copy` of its backups, and `shares`. Its CA's key is in the safe."""
    folder = tmp_path_factory.mktemp("production")
    (backups := folder / "backups").mkdir()
    (folder / "tmp").mkdir()

    def add_backups(cluster):
        for node in NODES:
            with (folder / "example" / node / "node.toml").open("a") as file:
                file.write(f'\n[backup]\ndir = "{backups}"\n')

    with open_runbook_cluster(folder, add_backups) as cluster:
        shell = cluster.shell
        shutil.rmtree(folder / "example/ca")
        shell.run(read_blocks(PAGE, "Rehearse a restore")[0])
        cluster.shares = "\n".join(cluster.operator.init_recovery(3, 2).texts[:2])
        shell.wait_until(f"ls {backups}/*.signature | head -1", r"\.signature$")
        shell.wait_until(f"rm -rf copy && cp -r {backups} copy && echo copied", "^copied")
        shell.run(f"export TMPDIR={folder}/tmp")
        yield cluster


def list_leftovers(cluster):
    return list((cluster.folder / "tmp").glob("qkms-rehearsal-*"))


def require_no_access(cluster, profile):
    """Fails unless production refuses the profile's certificate, although the client trusts production."""
    own = cluster.operator.profile
    with Client(replace(profile, endpoints=own.endpoints, ca=own.ca)) as intruder, pytest.raises(errors.QkmsError):
        intruder.status("node-1", timeout=2)


def test_a_rehearsal_decrypts_and_deletes_its_copy(production):
    _, rehearse = read_blocks(PAGE, "Rehearse a restore")
    output = production.shell.run(f"command {rehearse}", typed=production.shares)
    production.shell.require_shown(PAGE, "Rehearse a restore")
    assert not re.search("(?i)differ|by hand|guesses|trust domain", output), output
    assert list_leftovers(production) == []


def test_a_rehearsal_fails_with_its_restore_or_its_command(production):
    shell = production.shell
    rehearse = "command qkms-node rehearse"
    assert "give production's ca.pem" in shell.run(f"{rehearse} copy", status=2)
    (production.folder / "other.pem").write_bytes(Authority.generate("example CA").certificate_pem)
    assert "nothing proves that a node wrote" in shell.run(f"{rehearse} copy --ca other.pem", status=6)
    shell.run("umask 077; echo a long passphrase > passphrase")
    shell.run("qkms backup save keys.backup --passphrase-file passphrase")
    check = "qkms decrypt payments < drill.bin; exit 42"
    saved = f"{rehearse} keys.backup --ca shop/ca.pem --passphrase-file passphrase"
    assert "from production" in shell.run(f"{saved} --run '{check}'", status=42)
    assert list_leftovers(production) == []


@pytest.mark.parametrize("moment", ["serving", "asking for the shares"])
def test_a_signal_deletes_the_copy_whose_certificate_production_refuses(production, moment):
    with subprocess.Popen(
        [PROGRAMS / "qkms-node", "rehearse", "copy", "--ca", "shop/ca.pem"],
        cwd=production.folder,
        env=os.environ | {"TMPDIR": str(production.folder / "tmp")},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
    ) as drill:
        try:
            if moment == "serving":
                drill.stdin.write(f"{production.shares}\n")
                drill.stdin.close()
                [path] = next(
                    filter(None, (re.findall(r"--profile (\S+) decrypt", line) for line in drill.stdout))
                )
                with Client.from_profile(path) as kms:
                    assert kms.decrypt("payments", (production.folder / "drill.bin").read_bytes()).plaintext
                require_no_access(production, load_profile(path))
                assert {each.name for each in Path(path).parent.rglob("*.key")} == {"node.key", "client.key"}
                os.killpg(drill.pid, signal.SIGINT)
            else:
                assert next(line for line in drill.stdout if line.startswith("using "))
                drill.terminate()
            assert drill.wait(patient(30)) == (0 if moment == "serving" else 130)
            assert "its copy is deleted" in drill.stdout.read(), "the output ends, so no child is left"
        finally:
            drill.kill()
    assert list_leftovers(production) == []


@pytest.mark.soak(reason="test_restore_runbook.py types the same steps under the CA of production")
def test_a_drill_on_real_hosts_has_a_ca_of_its_own(production):
    shell = production.shell
    init, restore = read_blocks(PAGE, "Rehearse on real hosts")
    shell.run(init)
    for node in NODES:
        production.start(node, "drill")
    try:
        assert "from production" in shell.run(restore, typed=production.shares)
        require_no_access(production, load_profile(production.folder / "drill/operator/profile.toml"))
    finally:
        for node in NODES:
            production.kill(node, "drill")
    assert "--namespace drill" in shell.run(f"rm -r drill\n{read_blocks(PAGE, 'In Kubernetes')[0]}")


@pytest.mark.soak(reason="the restore is that of the other tests here")
def test_a_backup_with_qkd_and_ml_dsa_is_rehearsed(tmp_path):
    with closing(Shell(tmp_path, PROGRAMS)) as shell:
        topology = shell.run("qkms-kme example witness").replace("127.0.0.1", "10.0.0.1")
        (tmp_path / "sites.toml").write_text(shell.localize(topology))
        (tmp_path / "backups").mkdir()
        shell.run("qkms-node init --topology sites.toml --ca-algorithm ml-dsa-65 --backup-dir backups")
        shell.run("qkms-kme serve --network sites.toml --dir witness/kmes")
        for node in ("west-1", "east-1", "cloud-1"):
            shell.run("qkms-node serve --config node.toml", f"witness/{node}")
        shell.run(f"export QKMS_PROFILE={tmp_path}/witness/operator/profile-west.toml")
        shell.wait_until("qkms root show", r"^\d+ +ACTIVE +QKD\+PQC ")
        shell.run(
            "mkdir shares && qkms recovery init --out-dir shares\n"
            "qkms cert issue service shop --ca witness/ca\n"
            "qkms policy create shop --allow crypto.encrypt --key payments\n"
            "qkms role create shop --policy shop --principal spiffe://witness/service/shop\n"
            "qkms keys create payments --required-grade QKD+PQC\n"
            "echo from production | qkms --profile shop/profile.toml encrypt payments > drill.bin"
        )
        time.sleep(10)  # until the folder has everything
        shares = " ".join(f"--share-file {path}" for path in sorted((tmp_path / "shares").glob("recovery-*"))[:3])
        decrypt = "qkms decrypt payments < drill.bin"
        assert "from production" in shell.run(
            f"command qkms-node rehearse backups --ca shop/ca.pem {shares} --run '{decrypt}'"
        )
