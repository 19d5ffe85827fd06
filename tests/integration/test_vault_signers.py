"""Programs that sign through Vault's API: cosign itself, and the requests of SPIRE's key manager."""

import asyncio
import json
import os
import socket
import subprocess
from base64 import b64decode, b64encode
from uuid import uuid4

import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.padding import MGF1, PSS, PKCS1v15
from cryptography.hazmat.primitives.hashes import SHA256, SHA384, SHA512, Hash
from cryptography.hazmat.primitives.serialization import load_pem_public_key

from one_node.local_node import BOB
from other_servers.other_programs import program
from protocols.frontend_node import frontend_node

pytestmark = pytest.mark.slow
EMPTY_ROOT = {"mediaType": "application/vnd.dev.sigstore.trustedroot+json;version=0.1"}


@pytest.fixture
async def node(tmp_path):
    async with frontend_node(tmp_path) as started:
        yield started


@pytest.fixture
def cosign(node, tmp_path):
    """Runs cosign in `tmp_path`. Its proxy refuses every connection, so it reaches only the node."""
    (tmp_path / "root.json").write_text(json.dumps(EMPTY_ROOT))
    (tmp_path / "release").write_text("version 1.0")
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        environment = {
            **dict.fromkeys(("HTTPS_PROXY", "HTTP_PROXY"), f"http://127.0.0.1:{closed.getsockname()[1]}"),
            "HOME": str(tmp_path),
            "PATH": os.environ["PATH"],
            "VAULT_ADDR": f"https://{node.addresses['vault']}",
            "VAULT_TOKEN": node.token,
            "VAULT_CACERT": str(node.node.authority.issue(BOB).ca),
        }

        async def run(words, succeeds=True):
            command = [program("cosign"), *words.split()]
            options = {"cwd": tmp_path, "env": environment, "capture_output": True, "text": True}
            done = await asyncio.to_thread(subprocess.run, command, **options)
            assert (done.returncode == 0) is succeeds, done.stderr
            assert "TUF" not in done.stderr
            return done.stdout

        yield run


SIGN = (
    "sign-blob --key hashivault://Releases --use-signing-config=false --tlog-upload=false --bundle bundle release"
)
VERIFY = "verify-blob --key {} --insecure-ignore-tlog --trusted-root root.json --bundle bundle release"


async def test_cosign_generates_a_key_signs_and_verifies(node, cosign, tmp_path):
    await cosign("generate-key-pair --kms hashivault://Releases")
    await cosign(SIGN)
    for key in ("hashivault://Releases", "cosign.pub"):
        await cosign(VERIFY.format(key))
    signature = b64decode(json.loads((tmp_path / "bundle").read_text())["messageSignature"]["signature"])
    load_pem_public_key((tmp_path / "cosign.pub").read_bytes()).verify(
        signature, b"version 1.0", ec.ECDSA(SHA256())
    )
    (tmp_path / "release").write_text("version 1.1")
    await cosign(VERIFY.format("hashivault://Releases"), succeeds=False)


@pytest.mark.parametrize("key_type", ["ecdsa-p256", "ecdsa-p384", "rsa-2048"])
async def test_cosign_signs_with_the_latest_version_of_an_existing_key(node, cosign, key_type):
    await node.transit("keys/Releases", type=key_type)
    await node.transit("keys/Releases/rotate")
    await cosign("public-key --key hashivault://Releases --outfile cosign.pub")
    await cosign(SIGN)
    await cosign(VERIFY.format("cosign.pub"))


@pytest.mark.parametrize(
    ("key_type", "digest", "asked", "verification"),
    [
        ("ecdsa-p256", SHA256(), None, [ec.ECDSA(SHA256())]),
        ("ecdsa-p384", SHA384(), None, [ec.ECDSA(SHA384())]),
        ("rsa-2048", SHA256(), "pkcs1v15", [PKCS1v15(), SHA256()]),
        ("rsa-2048", SHA512(), "pss", [PSS(MGF1(SHA512()), PSS.MAX_LENGTH), SHA512()]),
    ],
)
async def test_replayed_key_manager_of_spire(node, key_type, digest, asked, verification):
    """Starts, creates a key, finds it again after a restart, signs, and deletes it."""

    async def send(method, path, **body):
        response = await node.vault(path, method, by_token=True, **body)
        assert response.is_success, response.text
        return response.json()["data"] if response.content else None

    name = f"{uuid4()}-{uuid4()}-x509-CA-A"
    assert (await send("GET", "auth/token/lookup-self"))["renewable"]
    assert (await node.vault("transit/keys?list=true", "GET", by_token=True)).status_code == 404
    await send("PUT", f"transit/keys/{name}", type=key_type, exportable=False, auto_rotate_period=0)
    assert (await send("GET", "transit/keys?list=true"))["keys"] == [name]
    key = await send("GET", f"transit/keys/{name}")
    assert key["type"] == key_type
    public = load_pem_public_key(key["keys"][str(key["latest_version"])]["public_key"].encode())

    body = {
        "input": b64encode(Hash.hash(digest, b"svid")).decode(),
        "marshaling_algorithm": "asn1",
        "prehashed": True,
    }
    body |= {"signature_algorithm": asked} if asked else {}
    made = await send("PUT", f"transit/sign/{name}/sha2-{8 * digest.digest_size}", **body)
    assert made["signature"].startswith("vault:v1:")
    public.verify(b64decode(made["signature"].removeprefix("vault:v1:")), b"svid", *verification)

    await send("PUT", f"transit/keys/{name}/config", deletion_allowed=True)
    await send("DELETE", f"transit/keys/{name}")
    assert (await node.vault("transit/keys?list=true", "GET", by_token=True)).status_code == 404
