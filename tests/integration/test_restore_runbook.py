"""Every node is lost, and docs/operate/restore.md is typed while services and a Vault server keep running."""

import json
import re
import shutil
import ssl
import sys
import time
from contextlib import ExitStack, closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

import httpx
import pytest

from other_servers.other_programs import program
from other_servers.vault_server import Vault
from qkms_client import Client, errors
from qkms_client.cli.printing.failure import REFUSED
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from real_clusters import released
from runbooks.runbook_cluster import NODES, open_runbook_cluster
from runbooks.stolen_cas import forge, require_refused
from runbooks.walkthrough import Shell, by_hand, read_blocks, split_commands
from sdk_programs.attached_service import KEY

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

PAGE = "operate/restore.md"
THIEF = "spiffe://example/service/thief"


def configure(cluster, *, backups=""):
    """The operator's own sections of node.toml."""
    for number, node in enumerate(NODES, start=1):
        section = f'\n[integrations.vault]\nlisten = "10.0.0.{number}:8200"\n{backups}'
        with (cluster.folder / "example" / node / "node.toml").open("a") as file:
            file.write(cluster.shell.localize(section))


def call_vault(cluster, path, pair="", token=""):
    """Calls the Vault listener of node-1, with the files `pair`.pem and .key, or a token."""
    context = ssl.create_default_context(cafile=cluster.folder / "shop/ca.pem")
    if pair:
        context.load_cert_chain(*(cluster.folder / f"{pair}.{suffix}" for suffix in ("pem", "key")))
    url = cluster.shell.localize(f"https://10.0.0.1:8200/v1/{path}")
    headers = {"X-Vault-Token": token} if token else {}
    response = httpx.post(url, headers=headers, verify=context, trust_env=False, timeout=patient(15))
    return response.json()


def start_vault(cluster, cleanup):
    """Returns an initialised server that unseals itself as the manual says; None if Vault is not installed."""
    token = re.search(r"qkms\.[\w-]{43}", cluster.shell.run(read_blocks("integrations/vault.md", "Setup")[1]))[0]
    try:
        program("vault")
    except pytest.skip.Exception:
        return None
    seal = cluster.shell.localize(read_blocks("integrations/vault.md", "Auto-unseal")[0])
    seal = seal.replace("the token from above", token)
    vault = Vault(cluster.folder, seal.replace("/etc/vault.d/qkms-ca.pem", str(cluster.folder / "shop/ca.pem")))
    cleanup.callback(vault.process.kill)
    vault.start({"initialized": False})
    assert vault.run("operator", "init")["root_token"]
    vault.wait({"sealed": False})
    return vault


def replace_nodes(cluster, backups):
    """Starts new nodes as the runbook says, and returns its last command, as a dry run and as it is."""
    shell = cluster.shell
    home = cluster.folder
    shutil.copy(home / "example/node-1/node.toml", home / "example")
    for node in NODES:
        shutil.rmtree(home / "example" / node)
    runbook = "".join(read_blocks(PAGE, "Restore a cluster"))
    pack, unpack, init, copy, install, restore = split_commands(runbook.replace("/mnt/backups", str(backups)))
    shell.run(f"{by_hand(pack)}\n{unpack}\n{init}")
    assert "scp -r example/node-$n " in copy
    for node in NODES:
        shutil.copytree(home / "example" / node, home / f"machine-{node}" / node)
        shell.run(by_hand(install, f"{node}/node.toml"), f"machine-{node}")
    return f"{restore} --dry-run", restore


def test_what_is_ten_seconds_old_survives_the_loss_of_every_node(tmp_path):
    (backups := tmp_path / "backups").mkdir()
    section = f'\n[backup]\ndir = "{backups}"\n'
    with (
        open_runbook_cluster(tmp_path, lambda new: configure(new, backups=section)) as cluster,
        ExitStack() as cleanup,
    ):
        kms = cluster.operator
        shell = cluster.shell
        shares = "\n".join(kms.init_recovery(3, 2).texts[:2])
        shell.wait_until(f"ls {backups}/*.signature | head -1", r"\.signature$")
        vault = start_vault(cluster, cleanup)
        shell.run("qkms cert issue service late --ca example/ca")
        late = cleanup.enter_context(Client.from_profile(tmp_path / "late/profile.toml"))
        for key in list(kms.list_keys()):
            kms.rotate_key(key.name)
        if vault is not None:  # it encrypts its root key with the new version
            vault.process.kill()
            vault.start({"sealed": False})
        shell.run(f"qkms policy create late --allow crypto.decrypt --key {KEY}")
        shell.run("qkms role create late --policy late --principal spiffe://example/service/late")
        shell.run("qkms --profile late/profile.toml cert renew")
        version = kms.rotate_key(KEY).version.version
        ciphertext = kms.encrypt(KEY, b"new")
        assert ciphertext.version == version
        time.sleep(10)  # the promise
        for node in NODES:
            cluster.kill(node)

        dry_run, restore = replace_nodes(cluster, backups)
        shell.run(dry_run, typed=shares)
        output = shell.run(restore, typed=shares)
        assert re.search(r"segments: +\d+ frames?,", output)
        assert "Lost" not in output
        assert len(re.findall(r"the lost node's CA \w+ is revoked", output)) == 2
        shell.require_shown(PAGE, "Restore a cluster")
        assert late.decrypt(KEY, ciphertext, timeout=patient(30)).plaintext == b"new"
        if vault is not None:
            vault.process.kill()
            vault.start({"sealed": False})


@pytest.mark.parametrize("loses_shares", [True, pytest.param(False, marks=pytest.mark.soak)])
def test_a_restore_to_an_earlier_time_locks_out_no_service_that_has_renewed_since(tmp_path, loses_shares):
    (backups := tmp_path / "backups").mkdir()
    section = f'\n[backup]\ndir = "{backups}"\n'
    with open_runbook_cluster(tmp_path, lambda new: configure(new, backups=section)) as cluster:
        kms = cluster.operator
        shell = cluster.shell
        made = kms.init_recovery(3, 2)
        shell.wait_until(f"ls {backups}/*.signature | head -1", r"\.signature$")
        ciphertext = kms.encrypt(KEY, b"old")
        until = datetime.now(UTC).isoformat()
        kms.create_key("intruders")
        if loses_shares:
            kms.init_recovery(3, 2, replace=made.set_id)
        shell.run("cp -r example/node-1 first\nqkms cert intermediate node-1 --ca example/ca")
        shell.run("qkms --profile shop/profile.toml cert renew\ncp -r example/node-1 second")
        time.sleep(10)  # until the folder has everything
        for node in NODES:
            cluster.kill(node)

        _, restore = replace_nodes(cluster, backups)
        restore += f" --audit-until {until}"
        shares = "\n".join(made.texts[:2])
        if loses_shares:
            assert "--revoke-lost-cas" in shell.run(restore, typed=shares, status=REFUSED)
            commands = re.findall(
                r"`(qkms cert revoke .*)`", shell.run(f"{restore} --keep-lost-cas", typed=shares)
            )
            shell.run(f"export QKMS_PROFILE={tmp_path}/example/operator/profile.toml")
            assert "removed-ca-valid" in shell.run("qkms status || true")
            shell.run(f"echo x | qkms --profile shop/profile.toml encrypt {KEY} --base64")
            shell.wait_until("qkms cert inventory", "/service/shop ", 2)
            shell.run("\n".join(commands))
        else:
            assert "To do by hand" not in shell.run(restore, typed=shares)
        for home in ("first", "second"):
            require_refused(forge(cluster, f"from-{home}", home=home))
        assert "removed-ca-valid" not in shell.run("qkms status || true")
        with Client.from_profile(tmp_path / "shop/profile.toml") as shop:
            assert shop.decrypt(KEY, ciphertext, timeout=patient(30)).plaintext == b"old"


def test_services_continue_after_the_loss_of_every_node(tmp_path):
    old_python = released.install(released.LAST)
    backups = tmp_path / "backups"
    backups.mkdir()
    section = f'\n[backup]\ndir = "{backups}"\n'
    with (
        open_runbook_cluster(tmp_path, lambda new: configure(new, backups=section)) as cluster,
        ExitStack() as cleanup,
    ):
        kms = cluster.operator
        shell = cluster.shell
        vault = start_vault(cluster, cleanup)
        shell.run("qkms cert issue service thief --ca example/ca")
        shell.run(f"qkms role create thief --policy shop --principal {THIEF}")
        thief = cleanup.enter_context(Client.from_profile(tmp_path / "thief/profile.toml"))
        kms.create_key("letters")
        kms.rotate_key("letters")
        destroyed, compromised = kms.encrypt("letters", b"x"), kms.encrypt(KEY, b"x")
        kms.rotate_key("letters")
        kms.rotate_key(KEY)
        services = cluster.attach(), cluster.attach(old_python)
        logins = [call_vault(cluster, "auth/cert/login", pair)["auth"] for pair in ("shop/shop", "thief/thief")]
        shares = "\n".join(kms.init_recovery(3, 2).texts[:2])
        shell.wait_until(f"ls {backups}/*.backup | head -1", r"\.backup$")

        intrusion = datetime.now(UTC).isoformat()
        lost_version = cluster.require_watched(*services)
        lost = thief.encrypt(KEY, b"lost", timeout=patient(30))
        kms.destroy_version("letters", destroyed.version, grace=timedelta(0))
        kms.compromise_version(KEY, compromised.version, reason="stolen")
        shell.run(f"qkms cert revoke --principal {THIEF}")
        kms.create_key("newest")
        shell.wait_until(f"cat {backups}/audit/* | grep -m1 keys/newest; true", "create_key")
        rehearsal = shell.run(f"qkms backup restore {backups} --dry-run", typed=shares, status=REFUSED)
        assert "To do by hand" not in rehearsal, "the nodes that still run are not to be revoked"
        shutil.copytree(tmp_path / "example/node-1", tmp_path / "stolen", ignore=shutil.ignore_patterns("data"))
        for node in NODES:
            cluster.kill(node)
        shutil.rmtree(backups / "segments")  # as from a release that wrote none
        dry_run, restore = replace_nodes(cluster, backups)

        def require_waiting():
            if not all(any("backup is restored" in error for error in each.errors) for each in services):
                raise NotYet([each.errors[-1:] for each in services])

        wait_for("the services to reach the empty cluster", require_waiting, 90)
        planned = json.loads(shell.run(f"{dry_run} --json 2>/dev/null", typed=shares))
        assert (planned["refusal"], planned["restored"]["tokens"]) == ("", 2)
        assert planned["unapplied"] == []
        [go_back] = read_blocks(PAGE, "Restore to an earlier time")
        shell.run(re.sub(r"\S+Z", f"{intrusion} --dry-run", go_back), typed=shares)
        assert {each["name"] for each in planned["applied"]} >= {f"nodes/{node}" for node in NODES}
        output = shell.run(restore, typed=shares)
        assert {each["name"] for each in planned["lost"]} == {"keys/newest", f"keys/{KEY}/versions/{lost_version}"}
        assert all(each["name"] in output for each in (*planned["applied"], *planned["lost"]))
        shell.require_shown(PAGE, "Restore to an earlier time")
        assert "revoked" in str(call_vault(cluster, "auth/cert/login", "stolen/node"))
        found = [call_vault(cluster, "auth/token/lookup-self", token=each["client_token"]) for each in logins]
        assert ["data" in each for each in found] == [True, False]

        for service in services:
            assert service.wait_until_served()["version"] > lost_version + 1_000
        cluster.require_watched(*services, in_new_history=True)
        for key, ciphertext, error in (
            ("letters", destroyed, errors.VersionDestroyed),
            (KEY, compromised, errors.VersionCompromised),
            (KEY, lost, errors.VersionLost),
        ):
            with pytest.raises(error):
                kms.decrypt(key, ciphertext)
        with pytest.raises(errors.QkmsError, match="revoked"):
            thief.encrypt(KEY, b"x", timeout=patient(5))
        permanent = re.compile("watch ended|PermissionDenied|NotFound")
        assert not [error for service in services for error in service.errors if permanent.search(error)]
        if vault is not None:
            vault.process.kill()
            vault.start({"sealed": False})


def test_backup_of_the_first_release_is_restored_into_sites_with_qkd(tmp_path):
    old = released.install("a0bb15a").parent
    with closing(Shell(tmp_path, Path(sys.executable).parent)) as shell:
        shell.run(f"{old}/qkms-node init --cluster witness --node node-1=10.0.0.2 --dir old")
        shell.run(f"export QKMS_PROFILE={tmp_path}/old/operator/profile.toml")

        command = [str(old / "qkms-node"), "serve", "--config", str(tmp_path / "old/node-1/node.toml")]
        shell.servers["old"] = Process("old", command, tmp_path / "old/server.log")
        shell.servers["old"].start()
        shell.run(f"{old}/qkms keys create payments --timeout 120")
        shell.run(f"echo -n kept | {old}/qkms encrypt payments > kept && echo a long passphrase > passphrase")
        shell.run(f"{old}/qkms keys create letters\necho -n gone | {old}/qkms encrypt letters > gone")
        shell.run(f"{old}/qkms backup save keys.backup --passphrase-file passphrase")
        for change in ("keys rotate letters", "keys destroy letters 1 --yes", "policy create ban --deny '*'"):
            shell.run(f"{old}/qkms {change}")
        shell.run(f"{old}/qkms audit export export")
        restore = "qkms backup restore keys.backup --passphrase-file passphrase"

        shell.servers.pop("old").kill()

        topology = shell.run("qkms-kme example witness").replace("127.0.0.1", "10.0.0.1")
        (tmp_path / "sites.toml").write_text(shell.localize(topology))
        steps = shell.run("qkms-node init --ca old/ca --topology sites.toml --dir new --for-restore")
        assert "backup restore BACKUP" in steps
        shell.run("qkms-kme serve --network sites.toml --dir new/kmes")
        for node in ("west-1", "east-1", "cloud-1"):
            shell.run("qkms-node serve --config node.toml", f"new/{node}")
        shell.run(f"export QKMS_PROFILE={tmp_path}/new/operator/profile.toml")
        output = shell.run(f"{restore} --audit export")
        assert "keys/letters/versions/1: DESTROY_SCHEDULED, was ACTIVE" in output
        assert "policies/ban: created, but the log lacks its content" in output.partition("To do by hand")[2]
        assert shell.run("qkms decrypt payments < kept") == "kept"
        assert "VERSION_DESTROYED" in shell.run("qkms decrypt letters < gone", status=REFUSED)
        shell.run("echo -n new | qkms encrypt letters --base64")
        shell.wait_until("qkms root show", r"^\d+ +ACTIVE +QKD\+PQC ")
        shell.stop("new/west-1")
        assert shell.run("qkms decrypt payments < kept").endswith("kept")
