"""Vault's own programs: a server that unseals itself as docs/integrations/vault.md shows, and the command line."""

import json
import os
import re
import subprocess
from asyncio import to_thread
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import httpx
import pytest

from networks.forwarding import forwarding
from other_servers.other_programs import QUIET, program
from other_servers.vault_server import Vault
from qkms_client import Client, Grade, load_profile
from qkms_dev.cluster.network import HOST
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from runbooks.walkthrough import require_shown

pytestmark = [pytest.mark.cluster, pytest.mark.slow]
PAGE = Path(__file__).resolve().parents[3] / "docs" / "integrations/vault.md"


def read_seal(faces, key, address):
    [seal] = re.findall(r"```hcl\n(seal .*?)```", PAGE.read_text(), re.DOTALL)
    for shown, real in (
        ("https://10.0.0.1:8200", address),
        ('"unseal"', f'"{key}"'),
        ("the token from above", faces["vault"]["token"]),
        ("/etc/vault.d/qkms-ca.pem", faces["vault"]["ca"]),
    ):
        assert shown in seal
        seal = seal.replace(shown, real)
    return seal


def use(world, node, key):
    """Uses the key at this node, which a node that has just started refuses until it has heard from a quorum."""
    known = load_profile(world.cluster.layout.service_profile("payments"))
    only = replace(known, pin_endpoints=True, endpoints={node: known.endpoints[node]}, timeout_s=patient(15))
    with Client(only) as client:
        client.encrypt(key, b"x")


async def test_a_vault_server_unseals_itself_after_a_rotation_and_without_any_one_node(
    faces, healthy, new_key_id, tmp_path
):
    program("vault")
    key = new_key_id()
    healthy.payments.create_key(key)
    [version] = healthy.payments.list_versions(key)
    assert version.grade is Grade.QKD_PQC
    down = set()

    def any_running_node():
        """As a load balancer chooses."""
        nodes = zip(healthy.nodes, faces["vault"]["addresses"], strict=True)
        return next(int(address.rpartition(":")[2]) for node, address in nodes if node not in down)

    async with forwarding(any_running_node) as balancer:
        vault = Vault(tmp_path, read_seal(faces, key, f"https://{HOST}:{balancer}"))
        try:
            await to_thread(vault.start, {"initialized": False})
            assert (await to_thread(vault.run, "operator", "init"))["root_token"]
            await to_thread(vault.wait, {"sealed": False})
            healthy.payments.rotate_key(key)
            for node in healthy.nodes:
                vault.process.kill()
                healthy.cluster.member(node).kill()
                down.add(node)
                await to_thread(vault.start, {"sealed": False})
                await to_thread(healthy.cluster.start_members, [node])
                # Vault ends if its first call is refused. The next node to be killed may be the leader.
                await to_thread(use, healthy, node, key)
                down.remove(node)
        finally:
            vault.process.kill()


async def test_a_vault_server_starts_although_it_first_reaches_a_sealed_node(faces, healthy, new_key_id, tmp_path):
    key = new_key_id()
    (sealed, *_) = healthy.nodes
    healthy.payments.create_key(key)
    first, *_, last = (int(address.rpartition(":")[2]) for address in faces["vault"]["addresses"])
    ports = iter([first] * 2)  # the balancer's check is late; Vault also connects to renew its token
    healthy.operator.seal(sealed)
    try:
        async with forwarding(lambda: next(ports, last)) as balancer:
            vault = Vault(tmp_path, read_seal(faces, key, f"https://{HOST}:{balancer}"))
            try:
                await to_thread(vault.start, {"initialized": False})
            finally:
                vault.process.kill()
    finally:
        healthy.operator.unseal(sealed)


@pytest.mark.parametrize("count", [1, pytest.param(3, marks=pytest.mark.soak)])
def test_vault_servers_move_their_seal_in_to_another_key_and_away(faces, healthy, new_key_id, tmp_path, count):
    keys = [healthy.payments.create_key(new_key_id()).name.removeprefix("keys/") for _ in range(2)]
    first, second = (read_seal(faces, key, faces["vault"]["address"]) for key in keys)
    servers = []
    for number in range(count):
        (tmp_path / str(number)).mkdir()
        servers.append(Vault(tmp_path / str(number), ""))

    def disable(seal):
        return seal.replace("{", '{\n  disabled = "true"\n  name = "former"', 1)

    def call(server, method, path, body=None):
        headers = {"X-Vault-Token": token}
        options = {"headers": headers, "json": body, "trust_env": False, "timeout": patient(30)}
        response = httpx.request(method, f"{server.address}/v1/{path}", **options)
        if not response.is_success:
            raise NotYet(response.text)
        return response.json() if response.content else None

    def find_active():
        for server in servers:
            if call(server, "GET", "sys/leader")["is_self"]:
                return server
        raise NotYet("no server is active")

    def restart(server, seals, *, unseal=None):
        server.process.terminate()
        server.configure(seals)
        server.start({"initialized": True})
        if unseal is not None:
            assert server.run("operator", "unseal", *unseal, share)
        server.wait({"sealed": False})

    def require_migrated(restarted):
        if any(server.run("status")["migration"] for server in restarted):
            raise NotYet("the migration goes on")

    def migrate(during, after, former_key=None):
        active = wait_for("an active server", find_active, 60)
        standbys = [server for server in servers if server is not active]
        for server in standbys or [active]:
            restart(server, during, unseal=["-migrate"])
        if standbys:
            assert all(server.run("status")["migration"] for server in standbys), "only an active server migrates"
            call(active, "PUT", "sys/step-down")
        wait_for("the end of the migration", lambda: require_migrated(standbys or [active]), 90)
        if former_key:
            healthy.payments.disable_key(former_key)
        for server in (active, *standbys):
            restart(server, after, unseal=None if after else [])
        assert wait_for("the secret", lambda: call(find_active(), "GET", "kv/a"), 60)["data"] == {"b": "c"}

    try:
        for server in servers:
            server.start({"initialized": False})
        made = servers[0].run("operator", "init", "-key-shares=1", "-key-threshold=1")
        token, (share,) = made["root_token"], made["unseal_keys_b64"]
        call(servers[0], "PUT", "sys/unseal", {"key": share})
        wait_for("a mount", lambda: call(servers[0], "POST", "sys/mounts/kv", {"type": "kv"}), 60)
        call(servers[0], "POST", "kv/a", {"b": "c"})
        for server in servers[1:]:
            call(server, "POST", "sys/storage/raft/join", {"leader_api_addr": servers[0].address})
            call(server, "PUT", "sys/unseal", {"key": share})
            server.wait({"sealed": False})

        def require_voters():
            state = call(servers[0], "GET", "sys/storage/raft/configuration")["data"]["config"]["servers"]
            if sum(each["voter"] for each in state) < count:
                raise NotYet(str(state))

        wait_for("all servers to vote", require_voters, 90)
        migrate(first, first)
        migrate(disable(first) + second, second, keys[0])
        migrate(disable(second), "", keys[1])
    finally:
        for server in servers:
            server.process.kill()


def test_inspect_detects_a_snapshot_taken_without_the_seal(run, faces, healthy, new_key_id, tmp_path):
    key = new_key_id()
    snapshot = tmp_path / "snapshot"
    inspect = [program("vault"), "operator", "raft", "snapshot", "inspect", snapshot]
    healthy.payments.create_key(key)
    vault = Vault(tmp_path, read_seal(faces, key, faces["vault"]["address"]))

    def take_snapshot(*, valid):
        url = f"{vault.address}/v1/sys/storage/raft/snapshot"
        response = httpx.get(url, headers={"X-Vault-Token": token}, trust_env=False, timeout=patient(60))
        snapshot.write_bytes(response.content)
        inspected = subprocess.run(inspect, capture_output=True, env=os.environ | QUIET, check=False)
        found = response.status_code, inspected.returncode == 0
        if found != (200, valid):
            raise NotYet(f"status and validity are {found}")

    try:
        vault.start({"initialized": False})
        token = vault.run("operator", "init")["root_token"]
        wait_for("a valid snapshot", lambda: take_snapshot(valid=True), 60)
        status = run(program("vault"), "status", f"-address={vault.address}")
        require_shown("integrations/vault.md", "Auto-unseal", status)
        healthy.payments.disable_key(key)
        wait_for("a broken snapshot with status 200", lambda: take_snapshot(valid=False), 60)
    finally:
        vault.process.kill()


@pytest.fixture
def run(faces, healthy):
    """Runs a program with the address, token and CA in its environment; returns its output."""
    names = {"VAULT_ADDR": "address", "VAULT_TOKEN": "token", "VAULT_CACERT": "ca"}
    environment = os.environ | QUIET | {name: faces["vault"][field] for name, field in names.items()}

    def started(*words):
        done = subprocess.run(words, capture_output=True, text=True, env=environment, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout

    return started


def test_vaults_command_line_manages_keys(run, new_key_id):
    vault = program("vault")
    key = new_key_id()

    assert "Sealed" in run(vault, "status")
    run(vault, "write", "-force", f"transit/keys/{key}")
    run(vault, "write", "-force", f"transit/keys/{key}/rotate")
    assert run(vault, "write", "-field=ciphertext", f"transit/encrypt/{key}", "plaintext=aGk=").startswith(
        "vault:v2:"
    )
    assert key in run(vault, "list", "transit/keys")

    encrypt = f'echo hi | base64 | "$0" write -field=ciphertext transit/encrypt/{key} key_version=1 plaintext=-'
    ciphertext = run("sh", "-c", encrypt, vault)
    assert ciphertext.startswith("vault:v1:")
    assert run(vault, "write", "-field=plaintext", f"transit/decrypt/{key}", f"ciphertext={ciphertext}") == "aGkK"


def test_sops_encrypts_files(run, faces, new_key_id, tmp_path):
    sops = program("sops")
    key = new_key_id()
    secrets = tmp_path / "secrets.json"
    secrets.write_text('{"password": "attack at dawn"}')
    options = ("--hc-vault-transit", f"{faces['vault']['address']}/v1/transit/keys/{key}")
    run(sops, "encrypt", *options, "--in-place", str(secrets))
    assert "dawn" not in secrets.read_text()
    assert json.loads(run(sops, "decrypt", str(secrets))) == {"password": "attack at dawn"}

    other = new_key_id()
    moved = ("--add-hc-vault-transit", options[1].replace(key, other), "--rm-hc-vault-transit", options[1])
    run(sops, "rotate", "-i", *moved, str(secrets))
    assert key not in secrets.read_text()
    assert json.loads(run(sops, "decrypt", str(secrets))) == {"password": "attack at dawn"}


def test_the_guides_daily_job_renews_the_seals_token(faces, healthy, tmp_path):
    [line] = re.findall(r"```crontab\n(?:\S+ ){5}vault (.*)\n```", PAGE.read_text())
    token = healthy.operator.create_token(healthy.payments.principal, ttl=timedelta(seconds=patient(30)))
    (tmp_path / "token").write_text(token.token)
    for shown, real in (
        ("/etc/vault.d/qkms-token", str(tmp_path / "token")),
        ("https://10.0.0.1:8200", faces["vault"]["address"]),
        ("/etc/vault.d/qkms-ca.pem", faces["vault"]["ca"]),
    ):
        line = line.replace(shown, real)
    environment = QUIET | {"PATH": f"{Path(program('vault')).parent}:/usr/bin:/bin", "HOME": str(tmp_path)}

    def renew():
        """A renewal right after the last one changes nothing."""
        done = subprocess.run(["sh", "-c", line], capture_output=True, env=environment, check=True)
        assert not done.stdout + done.stderr
        [found] = [each for each in healthy.operator.list_tokens() if each.name == token.record.name]
        if found.expire_time <= token.record.expire_time:
            raise NotYet("it ends as before")

    wait_for("a later end of the token", renew, 30)
