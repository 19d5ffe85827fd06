"""The setup of docs/integrations/encryptors.md. Its commands run in this process, without a shell."""

import asyncio
import re
import shlex
import ssl
import tomllib
from pathlib import Path

import httpx
import pytest
from click.testing import CliRunner
from cryptography.hazmat.primitives import serialization

from one_node.local_node import local_node
from qkms.fs.atomic import write_durably
from qkms.pki.development import Identity
from qkms_client.cli.main import main
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.waits import patient
from qkms_node.config.qkd import NorthboundSection
from qkms_node.config.tls import ListenerSection
from sdk_rigs.profile_files import write_profile

pytestmark = [pytest.mark.node, pytest.mark.slow]

PAGE = Path(__file__).resolve().parents[5] / "docs/integrations/encryptors.md"


async def test_encryptors_that_are_set_up_as_the_page_says_share_a_key(tmp_path, monkeypatch):
    steps = PAGE.read_text().partition("## Setup")[2].partition("\n## ")[0]
    fields = tomllib.loads(re.search(r"```toml\n(.*?)```", steps, re.S)[1])["northbound"]
    address = f"127.0.0.1:{free_ports(1)[0]}"
    section = NorthboundSection(
        saes=tuple(fields["saes"]), sae_identity=fields["sae_identity"], etsi014=ListenerSection(listen=address)
    )
    monkeypatch.chdir(tmp_path)
    async with local_node(tmp_path, northbound=section) as node:
        await node.node.wait_root()
        ca = node.config.tls.ca
        folder = tmp_path / "example/ca"
        folder.mkdir(parents=True)
        (folder / "ca.pem").write_bytes(ca.read_bytes())
        key = serialization.load_pem_private_key(ca.with_suffix(".key").read_bytes(), None)
        encryption = serialization.BestAvailableEncryption(b"passphrase")
        encrypted = key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption)
        write_durably(folder / "ca.key", encrypted)
        write_durably(folder / "ca.passphrase", b"passphrase")
        environment = {"QKMS_PROFILE": str(write_profile(node.profile(), tmp_path / "profile.toml"))}
        for line in re.findall(r"^ +qkms (.*)", steps, re.M):
            words = shlex.split(line.replace("example.org", "qkms.dev"))
            done = await asyncio.to_thread(CliRunner().invoke, main, words, env=environment)
            assert done.exit_code == 0, done.output

        async def get(certificate, key, path):
            context = ssl.create_default_context(cafile=ca)
            context.load_cert_chain(certificate, key)
            async with httpx.AsyncClient(verify=context, trust_env=False, timeout=patient(5)) as client:
                return await client.get(f"https://{address}/api/v1/keys/{path}")

        async def get_key(sae, path):
            response = await get(f"{sae}/{sae}.pem", f"{sae}/{sae}.key", path)
            return response.raise_for_status().json()["keys"][0]

        for master, slave in (("enc-a", "enc-b"), ("enc-b", "enc-a")):
            drawn = await get_key(master, f"sae:{slave}/enc_keys")
            collected = await get_key(slave, f"sae:{master}/dec_keys?key_ID={drawn['key_ID']}")
            assert collected["key"] == drawn["key"]

        other = node.authority.issue(Identity("service", "shop"))
        refused = await get(other.certificate, other.private_key, "sae:enc-b/enc_keys")
        assert (refused.status_code, refused.content) == (401, b"")
        assert "northbound.saes" in refused.headers["Qkms-Reason"]
