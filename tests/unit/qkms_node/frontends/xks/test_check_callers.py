"""With `check_callers`, policy decides about the callers in AWS too."""

import base64
import re
import ssl
from asyncio import to_thread
from functools import partial
from pathlib import Path

import pytest
import tomli_w

from one_node.local_node import ALICE, BOB, create_key, local_node
from protocols import frontend_node
from protocols.signed_by_aws import CALLER, ask
from qkms_client import Rule as PolicyRule
from qkms_dev.cluster.ports import free_ports
from qkms_node.config.sections import Rule
from qkms_node.config.tls import IntegrationsSection, XksSection
from qkms_node.frontends.xks.credentials import Credential

pytestmark = pytest.mark.node

PAGE = Path(__file__).parents[5] / "docs/integrations/xks.md"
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
        Rule(principals=(ALICE.uri,), actions=("*",), keys=("*",)),
        Rule(principals=(CALLER["awsPrincipalArn"],), actions=("crypto.*", "keys.get"), keys=("*",)),
        Rule(principals=(CALLER["kmsKeyArn"],), actions=("crypto.encrypt",), keys=("*",)),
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


async def test_the_documented_patterns_admit_one_account_and_its_services(tmp_path, monkeypatch):
    fields = ("awsPrincipalArn", "kmsKeyArn")
    monkeypatch.setattr(frontend_node, "XksSection", partial(XksSection, check_callers=fields))
    rules = (Rule(principals=(ALICE.uri, BOB.uri), actions=("*",), keys=("*",)),)
    async with frontend_node.frontend_node(tmp_path, rules) as node:
        await node.admin.create_key("archive")
        await node.admin.create_policy("aws", [PolicyRule(("crypto.encrypt",), keys=("*",))])
        patterns = re.findall(r"--principal '(.*?)'", PAGE.read_text())
        await node.admin.create_role("account", principals=[*patterns, "arn:aws:kms:*"], policies=["aws"])

        async def is_allowed(caller, account="123456789012"):
            about = CALLER | {"awsPrincipalArn": caller, "kmsKeyArn": f"arn:aws:kms:eu-west-1:{account}:key/1"}
            body = {"encryptionAlgorithm": "AES_GCM", "plaintext": "", "requestMetadata": about}
            return {200: True, 403: False}[(await node.xks("keys/archive/encrypt", **body)).status_code]

        for own in ("iam::123456789012:root", "iam::123456789012:role/a", "sts::123456789012:assumed-role/a/b"):
            assert await is_allowed(f"arn:aws:{own}")
        for name in ("root", "role/ec2.amazonaws.com", "role/:123456789012:/a", "role/AWS Internal"):
            assert not await is_allowed(f"arn:aws:iam::999999999999:{name}")
        for service in ("ec2.amazonaws.com", "logs.cn-north-1.amazonaws.com.cn", "AWS Internal"):
            assert await is_allowed(service)
            assert not await is_allowed(service, "999999999999")

        await node.admin.create_role("by-name", principals=["s3.amazonaws.com"], policies=["aws"])
        assert await is_allowed("s3.amazonaws.com", "999999999999")
        await node.admin.create_policy("nothing", [PolicyRule(("*",), allow=False)])
        banned = ["ec2.amazonaws.com", "aws-service:999999999999:*"]
        await node.admin.create_role("banned", principals=banned, policies=["nothing"])
        assert not await is_allowed("ec2.amazonaws.com")
        assert not await is_allowed("s3.amazonaws.com", "999999999999")
