"""The guides to Vault's API, KMIP, files and sessions print what they show, on a node from `qkms-node init`."""

import re
import shlex
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
from click import testing

from deployments.installed_programs import BIN
from other_servers.other_programs import QUIET, program
from qkms_client import Client
from qkms_client.cli.main import main
from qkms_dev.cluster.waits import patient
from runbooks.walkthrough import Shell, read_blocks, require_shown, split_commands

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

VAULT = "integrations/vault.md"
KMIP = "integrations/kmip.md"
PROFILE = "example/operator/profile.toml"


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with closing(Shell(tmp_path_factory.mktemp("guides"), BIN)) as shell:
        shell.run("qkms-node init --cluster example --node node-1=10.0.0.1")
        with (shell.folder / "example/node-1/node.toml").open("a") as config:
            config.writelines("\n" + shell.localize(read_blocks(page, "Setup")[0]) for page in (VAULT, KMIP))
        shell.run("qkms-node serve --config node.toml", "example/node-1")
        shell.run(f"export QKMS_PROFILE={PROFILE}")
        with Client.from_profile(shell.folder / PROFILE) as operator:
            operator.create_key("first", timeout=patient(90))
        yield shell


@pytest.fixture
def shell(running, monkeypatch):
    monkeypatch.chdir(running.folder)
    monkeypatch.setenv("QKMS_PROFILE", PROFILE)
    monkeypatch.setenv("NO_COLOR", "1")
    monkeypatch.setattr(testing._NamedTextIOWrapper, "isatty", lambda stream: stream.name == "<stdout>")
    return running


def type_block(shell, block):
    """Returns the output of a block. `qkms` runs in this process, and prints as it does on a terminal."""
    output = ""
    for line in split_commands(block):
        if line.startswith("qkms "):
            done = testing.CliRunner().invoke(main, shlex.split(line, comments=True)[1:])
            assert done.exit_code == 0, done.output
            output += done.output
        else:
            output += shell.run(line)
    return output


def save_token(output):
    Path("token").write_text(re.search(r"qkms\.[\w-]{43}", output)[0])


def test_vault_encrypts_and_recovers_a_deleted_key(shell):
    for name, value in (QUIET | {"PATH": f"$PATH:{Path(program('vault')).parent}"}).items():
        shell.run(f"export {name}={value}")
    _, permit, encrypt = read_blocks(VAULT, "Setup")
    output = type_block(shell, permit)
    save_token(output)
    Path("ca.pem").symlink_to("example/operator/ca.pem")
    require_shown(VAULT, "Setup", output + shell.run(encrypt))

    permit, mount = read_blocks(VAULT, "Mounts")
    save_token(type_block(shell, permit))
    shell.run("export VAULT_TOKEN=$(<token)")
    require_shown(VAULT, "Mounts", type_block(shell, mount))

    delete, recover = read_blocks(VAULT, "Deleting keys")
    output = shell.run(delete)
    require_shown(VAULT, "Deleting keys", output)
    shell.run(re.sub(r"orders~\d+", output.split()[-1], recover))
    assert "ENABLED" in type_block(shell, "qkms keys get team:prod:orders")


def test_a_kmip_client_creates_an_object(shell):
    _, issue, permit, _, list_keys = read_blocks(KMIP, "Setup")
    output = type_block(shell, issue + permit)
    Path("var/cluster").mkdir(parents=True)
    Path("var/cluster/faces.toml").write_text(
        shell.localize('[kmip]\naddress = "10.0.0.1:5696"\nca = "mongodb/ca.pem"\n')
        + 'certificate = "mongodb/mongodb.pem"\nprivate_key = "mongodb/mongodb.key"\n'
    )
    subprocess.run([sys.executable, "-c", *read_blocks(KMIP, "Try it")], check=True, timeout=patient(60))
    listed = type_block(shell, list_keys)
    require_shown(KMIP, "Setup", output + listed)
    [get] = read_blocks(KMIP, "Objects")
    require_shown(KMIP, "Objects", type_block(shell, get.replace("kmip-ID", re.search(r"kmip-\S+", listed)[0])))


def test_files_are_counted_and_rewrapped(shell, tmp_path, monkeypatch):
    page, heading = "develop/files.md", "Rewrap before you retire a version"
    monkeypatch.setenv("QKMS_PROFILE", str(shell.folder / PROFILE))
    monkeypatch.chdir(tmp_path)
    Path("dump.sql").write_text("SELECT 1;")
    type_block(shell, *read_blocks(page, "Encrypting files"))
    require_shown(page, heading, type_block(shell, *read_blocks(page, heading)))


def test_two_services_agree_on_a_key(shell):
    page, heading = "develop/sessions.md", "In the shell"
    type_block(
        shell,
        "qkms cert issue service payments --ca example/ca\n"
        "qkms cert issue service ledger --ca example/ca\n"
        "qkms policy create sessions --allow 'sessions.*'\n"
        "qkms role create sessions --policy sessions --principal 'spiffe://example/service/*'",
    )
    offer, join = split_commands(*read_blocks(page, heading))
    with ThreadPoolExecutor() as pool:
        offered = pool.submit(shell.run, f"{offer} --session-id {join.split()[3]} --profile payments/profile.toml")
        shell.wait_until(f"{join} --profile ledger/profile.toml", "^fingerprint")
        require_shown(page, heading, offered.result())
    assert Path("to-ledger.key").read_bytes() == Path("to-payments.key").read_bytes()
    assert join.replace("\\", "").split()[:-1] == re.search("joins with: (.*)", offered.result())[1].split()[:-1]
