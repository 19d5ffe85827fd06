"""Keys move between a real Vault server and a node, as docs/integrations/vault-migration.md describes."""

import asyncio
import os
import re
import subprocess
import sys
import textwrap
from base64 import b64decode
from datetime import UTC, datetime, timedelta
from pathlib import Path

import httpx
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_public_key

from differential.run import vault_server
from one_node.local_node import ALICE
from one_node.two_people import APPROVERS, CAROL, DAVE, write_profile
from other_servers.other_programs import QUIET, program
from protocols.frontend_node import frontend_node
from protocols.vault_backups import text
from qkms.pki.development import Identity
from qkms_client import AsyncClient, VersionFormat
from qkms_dev.cluster.waits import patient
from qkms_node.config.sections import Rule
from qkms_node.service.work import process

pytestmark = pytest.mark.slow
PAGE = Path(__file__).resolve().parents[2] / "docs/integrations/vault-migration.md"
DATA = text(b"4111 1111 1111 1111")
CIPHERS = ("aes128-gcm96", "aes256-gcm96", "chacha20-poly1305")
SIGNERS = ("ed25519", "ecdsa-p256", "ecdsa-p384", "ecdsa-p521", "rsa-2048", "rsa-3072", "rsa-4096")
KEYS = {
    **{kind: {"type": kind} for kind in (*CIPHERS, *SIGNERS)},
    **{f"{kind}-derived": {"type": kind, "derived": True} for kind in (*CIPHERS, "ed25519")},
    **{f"{kind}-convergent": {"type": kind, "derived": True, "convergent_encryption": True} for kind in CIPHERS},
    "hmac": {"type": "hmac", "key_size": 100},
}


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with vault_server(tmp_path_factory.mktemp("vault")) as options:
        yield options


@pytest.fixture
async def vault(server):
    """Sends a request to Vault's transit engine, like `FrontendNode.transit`."""
    async with httpx.AsyncClient(**server) as client:

        async def ask(path, method="POST", **body):
            response = await client.request(method, f"transit/{path}", json=body)
            assert response.is_success, response.text
            return response.json()["data"] if response.content else None

        yield ask


@pytest.fixture
async def node(tmp_path, monkeypatch):
    monkeypatch.setattr(process, "NICENESS", 0)  # or a busy machine starves the checks of RSA keys for minutes
    async with frontend_node(tmp_path) as started:
        yield started


async def protect(ask, name, settings):
    """Everything that the key's latest version can make, as the requests that check it."""
    kind = settings["type"]
    context = {"context": DATA} if settings.get("derived") else {}
    made = [("verify", {"input": DATA, "hmac": (await ask(f"hmac/{name}", input=DATA))["hmac"]})]
    if kind in SIGNERS:
        signature = (await ask(f"sign/{name}", input=DATA, **context))["signature"]
        made.append(("verify", {"input": DATA, "signature": signature, **context}))
    if kind in CIPHERS or kind.startswith("rsa"):
        ciphertext = (await ask(f"encrypt/{name}", plaintext=DATA, **context))["ciphertext"]
        made.append(("decrypt", {"ciphertext": ciphertext, **context}))
    return made


async def check(ask, name, made):
    for verb, body in made:
        assert await ask(f"{verb}/{name}", **body) in ({"valid": True}, {"plaintext": DATA}), (name, body)


async def move_key(vault, node, name, settings):
    await vault(f"keys/{name}", exportable=True, allow_plaintext_backup=True, **settings)
    made = await protect(vault, name, settings)
    await vault(f"keys/{name}/rotate")
    made += await protect(vault, name, settings)
    backup = (await vault(f"backup/{name}", "GET"))["backup"]
    await node.admin.import_vault_backup(name, backup, exportable=True, timeout=patient(60))
    await check(node.transit, name, made)
    here = await protect(node.transit, name, settings)
    await check(vault, name, here)
    if settings.get("convergent_encryption"):
        assert here[-1] == made[-1]

    await vault(f"restore/{name}-back", **await node.transit(f"backup/{name}", method="GET"))
    await check(vault, f"{name}-back", made)

    assert (await node.admin.rotate_key(name, timeout=patient(60))).version.format is VersionFormat.NATIVE
    for verb, body in list(made):
        if verb == "decrypt":
            rewrapped = (await node.transit(f"rewrap/{name}", **body))["ciphertext"]
            assert rewrapped.startswith("vault:v3:")
            made.append((verb, body | {"ciphertext": rewrapped}))
    made += await protect(node.transit, name, settings)
    await check(node.transit, name, made)

    backup = await node.transit(f"backup/{name}", method="GET")
    assert (await node.vault(f"transit/restore/{name}-copy", **backup)).status_code == 204
    await check(node.transit, f"{name}-copy", made)
    if settings["type"] in CIPHERS:
        with pytest.raises(AssertionError, match="cannot unmarshal"):
            await vault(f"restore/{name}-rotated", **backup)
    else:
        await vault(f"restore/{name}-rotated", **backup)
        await check(vault, f"{name}-rotated", made)


async def test_every_key_type_moves_in_and_back(vault, node):
    for name, settings in KEYS.items():
        await move_key(vault, node, name, settings)


async def test_trimmed_key_keeps_its_settings_in_both_directions(vault, node):
    await vault("keys/old", exportable=True, allow_plaintext_backup=True, auto_rotate_period="720h")
    await vault("keys/old/rotate")
    archived = await protect(vault, "old", {"type": "aes256-gcm96"})
    for _ in range(2):
        await vault("keys/old/rotate")
    await vault("keys/old/config", min_decryption_version=3, min_encryption_version=4, deletion_allowed=True)
    await vault("keys/old/trim", min_available_version=2)
    shown = await vault("keys/old", "GET")
    restored = await node.vault("transit/restore", **await vault("backup/old", "GET"))
    assert "auto_rotate_period=2592000" in restored.json()["warnings"][0]
    assert (await node.transit("keys/old", method="GET"))["auto_rotate_period"] == 0
    await node.transit("keys/old/config", auto_rotate_period="2592000")
    await vault("restore/old", force=True, **await node.transit("backup/old", method="GET"))
    for ask in (node.transit, vault):
        again = await ask("keys/old", method="GET")
        assert {name: again.get(name) for name in shown if not name.endswith("_info")}.items() <= shown.items()
        await ask("keys/old/config", min_decryption_version=2)
        await check(ask, "old", archived)


async def test_certificate_chain_moves_in_both_directions(vault, node):
    await vault("keys/certified", type="ecdsa-p256", exportable=True, allow_plaintext_backup=True)
    public = load_pem_public_key((await vault("keys/certified", "GET"))["keys"]["1"]["public_key"].encode())
    name = x509.Name.from_rfc4514_string("CN=releases")
    now = datetime.now(UTC)
    builder = x509.CertificateBuilder(name, name, public, 1, now, now + timedelta(days=1))
    builder = builder.add_extension(x509.BasicConstraints(False, None), critical=True)
    pem = builder.sign(ec.generate_private_key(ec.SECP256R1()), SHA256()).public_bytes(Encoding.PEM).decode()
    await vault("keys/certified/set-certificate", certificate_chain=pem)
    await node.vault("transit/restore", **await vault("backup/certified", "GET"))
    await vault("restore", force=True, **await node.transit("backup/certified", method="GET"))
    for ask in (node.transit, vault):
        assert (await ask("keys/certified", method="GET"))["keys"]["1"]["certificate_chain"] == pem.strip()


async def test_byok_export_and_import_in_both_directions(vault, node):
    async def at_node(path, method="POST", **body):
        response = await node.vault(f"transit/{path}", method, **body)
        assert response.is_success, response.text
        return response.json()["data"] if response.content else None

    for source, target, way in ((vault, at_node, "in"), (at_node, vault, "out")):
        await source(f"keys/to-{way}/import", type="rsa-4096", **await target("wrapping_key", "GET"))
        for kind in ("aes128-gcm96", "hmac", "ed25519", "ecdsa-p521", "rsa-2048"):
            name = f"{kind}-{way}"
            await source(
                f"keys/{name}", type=kind, exportable=True, **({"key_size": 48} if kind == "hmac" else {})
            )
            wrapped = (await source(f"byok-export/to-{way}/{name}?hash=SHA384", "GET"))["keys"]["1"]
            await target(
                f"keys/{name}/import", type=kind, ciphertext=wrapped, hash_function="SHA384", exportable=True
            )
            export = {"aes128-gcm96": "encryption-key", "hmac": "hmac-key"}.get(kind, "signing-key")
            assert await source(f"export/{export}/{name}", "GET") == await target(f"export/{export}/{name}", "GET")


async def run_approving(node, script, options):
    """Runs a script while Dave approves all that it asks for. Returns its output."""
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    shell = await asyncio.create_subprocess_exec("bash", "-eo", "pipefail", "-c", script, **pipes, **options)
    output = ""
    async for line in shell.stdout:
        output += line.decode()
        if line.startswith(b"waiting for a second person"):
            async with AsyncClient(node.node.profile(DAVE)) as dave:
                await dave.approve(line.decode().split()[-1])
    assert await shell.wait() == 0, (script, output)
    return output


def read_page():
    return map(textwrap.dedent, re.findall(r"```bash\n(.*?) *```", PAGE.read_text(), re.DOTALL))


def describe_shell(server, node, folder):
    """Returns the variables of a shell in which the page's commands reach both servers."""
    programs = Path(sys.executable).parent, Path(program("vault")).parent, os.environ["PATH"]
    return {
        "PATH": os.pathsep.join(map(str, programs)),
        "HOME": str(folder),
        **QUIET,
        "QKMS_PROFILE": "profile.toml",
        "OLD_ADDR": server["base_url"].removesuffix("/v1/"),
        "OLD_TOKEN": "root",
        "NEW_ADDR": node.url("vault", ""),
        "NEW_CACERT": str(node.node.profile().ca),
    }


async def test_with_approvers_a_service_moves_a_mount_for_three_approvals(server, tmp_path):
    names, *steps, admit, switch, dismiss, _, _ = read_page()
    script = f"""{names.replace("prod", "guarded")}
        old secrets enable -path=$mount transit; old write -f $mount/keys/tokens type=ed25519
        old write -field=ciphertext $mount/encrypt/orders plaintext={DATA} > stored
        {re.sub("qkms cert issue .*", "", admit)} ({switch}{"".join(steps)}); {dismiss}
    """.replace("spiffe://example", "spiffe://qkms.dev")
    async with frontend_node(tmp_path, (Rule(APPROVERS, ("*",)),), approvers=APPROVERS) as node:
        write_profile(tmp_path / "profile.toml", node.node, CAROL)
        write_profile(tmp_path / "mover/profile.toml", node.node, Identity("service", "mover"))
        output = await run_approving(
            node, script, {"cwd": tmp_path, "env": describe_shell(server, node, tmp_path)}
        )
    assert output.count("qkms approve") == 3
    assert "2 keys are the same" in output
    assert (tmp_path / "stored").read_text().startswith("vault:v2:")


async def test_commands_of_the_page(server, vault, node, tmp_path):
    profile = node.node.profile()
    write_profile(tmp_path / "profile.toml", node.node, ALICE)
    (tmp_path / "other-wrapping-key.pem").write_text((await vault("wrapping_key", "GET"))["public_key"])
    common = describe_shell(server, node, tmp_path)
    of_node = {"VAULT_ADDR": node.url("vault", ""), "VAULT_TOKEN": node.token, "VAULT_CACERT": str(profile.ca)}

    async def run(script, target):
        options = {"cwd": tmp_path, "env": common | target, "capture_output": True, "text": True}
        done = await asyncio.to_thread(subprocess.run, ["bash", "-eo", "pipefail", "-c", script], **options)
        assert done.returncode == 0, (script, done.stderr)
        return done.stdout + done.stderr

    names, no_upsert, move, compare, rotate, rewrap, retire, *_, wrapped_import, byok_export = read_page()

    async def step(script):
        return await run(names + script, {"NEW_TOKEN": node.token})

    async def encrypt(side, key, plaintext=DATA):
        (tmp_path / "plaintext").write_text(plaintext)
        return await step(f"{side} write -field=ciphertext $mount/encrypt/{key} plaintext=@plaintext")

    await step("old secrets enable -path=$mount transit; old write -f $mount/keys/tokens type=ed25519")
    stored = [await encrypt("old", "orders")]
    await step(no_upsert)
    for side, key in (("new", "orders"), ("old", "late")):
        with pytest.raises(AssertionError, match="not found"):
            await encrypt(side, key)
    await node.admin.create_key("team:prod:unrelated")
    await step(move)
    assert (tmp_path / "periods.txt").read_text() == "orders 0\ntokens 0\n"
    await step(
        "old write -f $mount/keys/orders/rotate; old write $mount/keys/orders/config min_encryption_version=2"
    )
    large = text(bytes(100_000))  # Linux limits an argument to 128 KiB
    stored.append(await encrypt("old", "orders", large))
    with pytest.raises(AssertionError):
        await step(f"{compare}[ $? = 0 ]")
    assert "and now its minimum versions" in await step(move)
    assert await step(compare) == "2 keys are the same\n"
    for form in ("-format=json", "-format=yaml", "-field=backup"):
        again = f"old read {form} $mount/backup/orders | qkms keys import ${{prefix}}orders --vault-backup -"
        assert "nothing changed" in await step(again)

    (tmp_path / "stored").write_text("\n".join(stored))
    await step(rotate)
    assert (await node.admin.get_key("team:prod:unrelated")).primary_version == 1
    assert (await step(rewrap)).split() == ["2", "v3"]
    await step(retire)
    for data, before, after in zip((DATA, large), stored, (tmp_path / "stored").read_text().split(), strict=True):
        assert (await node.vault("team/prod/decrypt/orders", ciphertext=before)).status_code == 400
        assert (await node.vault("team/prod/decrypt/orders", ciphertext=after)).json()["data"]["plaintext"] == data
        assert len(b64decode(after[9:])) == len(b64decode(before[9:])) + 49

    await run(wrapped_import, of_node)
    export = await run(byok_export, of_node)
    await vault("keys/partner/import", ciphertext=re.search(r'"1": "(.*)"', export)[1])
    await check(vault, "partner", (await protect(node.transit, "partner", {"type": "aes256-gcm96"}))[1:])
    await run("vault transit import-version transit/keys/partner $(openssl rand -base64 32)", of_node)
    assert (await node.admin.get_key("partner")).primary_version == 2
