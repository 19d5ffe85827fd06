"""With `check_callers`, policy decides about the callers in AWS too."""

import base64
import ssl
from asyncio import to_thread

import tomli_w

from local_node import ALICE, create_key, local_node
from qkms_dev.cluster.ports import free_ports
from qkms_node.config.sections import Rule
from qkms_node.config.tls import IntegrationsSection, XksSection
from qkms_node.frontends.xks.credentials import Credential
from signed_by_aws import CALLER, ask

KEY = "A" * 20, base64.b64encode(bytes(32)).decode()


def test_a_credential_is_shown_without_its_secret():
    assert repr(Credential(*KEY, ALICE.uri)) == f"Credential({KEY[0]})"


async def test_callers_and_keys_of_aws_need_rights_of_their_own(tmp_path):
    credentials = tmp_path / "aws.toml"
    pair = {"access_key_id": KEY[0], "secret_access_key": KEY[1], "principal": ALICE.uri}
    credentials.write_text(tomli_w.dumps({"credentials": [pair]}))
    credentials.chmod(0o600)
    [port] = free_ports(1)
    fields = ("awsPrincipalArn", "kmsKeyArn")
    xks = XksSection(listen=f"127.0.0.1:{port}", credentials_file=credentials, check_callers=fields)
    rules = (
        Rule(principals=(ALICE.uri,), actions=("*",)),
        Rule(principals=(CALLER["awsPrincipalArn"],), actions=("crypto.*", "keys.get")),
        Rule(principals=(CALLER["kmsKeyArn"],), actions=("crypto.encrypt",)),
    )
    async with local_node(tmp_path, rules, integrations=IntegrationsSection(xks=xks)) as node:
        await create_key(node.channel(), "archive")
        trusted = ssl.create_default_context(cafile=node.authority.certificate_path)

        async def send(method, **content):
            url = f"https://127.0.0.1:{port}/kms/xks/v1/keys/archive/{method}"
            return await to_thread(ask, url, KEY, trusted, encryptionAlgorithm="AES_GCM", **content)

        asking = {name: value for name, value in CALLER.items() if name != "kmsKeyArn"}
        assert (await send("metadata", requestMetadata=asking))[0] == 200
        status, made = await send("encrypt", plaintext="aGk=")
        assert status == 200
        status, refused = await send("decrypt", **made)
        assert (status, refused["errorName"]) == (403, "AccessDeniedException")
        assert CALLER["kmsKeyArn"] in refused["errorMessage"]
        somebody = CALLER | {"awsPrincipalArn": "arn:aws:iam::123456789012:user/Mallory"}
        assert (await send("encrypt", plaintext="aGk=", requestMetadata=somebody))[0] == 403
