"""Error responses to AWS KMS, their audit records, and which credentials are valid."""

import errno
import json
import ssl
import time
from asyncio import to_thread
from contextlib import asynccontextmanager
from unittest.mock import patch

import pytest
from structlog.testing import capture_logs

from one_node.local_node import ALICE, create_key, local_node
from protocols.signed_by_aws import CALLER, ask
from qkms_client import AsyncClient
from qkms_dev.cluster.ports import free_ports
from qkms_node.config.sections import Rule
from qkms_node.config.tls import IntegrationsSection, XksSection
from qkms_node.errors import QkmsError
from qkms_node.frontends.xks.credentials import Credentials

pytestmark = pytest.mark.node

KEY = "A" * 20, "s" * 43
FILE = f'[[credentials]]\naccess_key_id = "{KEY[0]}"\nsecret_access_key = "{KEY[1]}"\nprincipal = "aws"\n'
RULES = (Rule(principals=(ALICE.uri, "aws"), actions=("*",), keys=("*",)),)


@pytest.fixture
def file(tmp_path):
    path = tmp_path / "aws.toml"
    path.touch(0o600)
    path.write_text(FILE)
    return path


@asynccontextmanager
async def serving(file, *check_callers):
    """A node, and a function that returns status and error name of a signed request."""
    [port] = free_ports(1)
    xks = XksSection(listen=f"127.0.0.1:{port}", credentials_file=file, check_callers=check_callers)
    async with local_node(file.parent, RULES, integrations=IntegrationsSection(xks=xks)) as node:
        async with node.channel() as channel:
            await create_key(channel, "archive")
        trusted = ssl.create_default_context(cafile=node.authority.certificate_path)

        async def send(method, key=KEY, plaintext=""):
            url = f"https://127.0.0.1:{port}/kms/xks/v1/keys/archive/{method}"
            status, answer = await to_thread(
                ask, url, key, trusted, encryptionAlgorithm="AES_GCM", plaintext=plaintext
            )
            return status, answer.get("errorName")

        yield node, send


def audited(folder, *fields):
    lines = (line for path in sorted(folder.glob("data/audit/calls-*")) for line in path.read_bytes().splitlines())
    records = (record for record in map(json.loads, lines) if record.get("listener") == "xks")
    return [tuple(record.get(field, "") for field in fields) for record in records]


async def test_a_caller_in_aws_without_rights_is_in_the_audit(file):
    async with serving(file, "awsPrincipalArn") as (_, send):
        for method in ("encrypt", "metadata"):
            assert await send(method) == (403, "AccessDeniedException")
    rest = "keys/archive", CALLER["kmsRequestId"], "PERMISSION_DENIED", f"accessKeys/{KEY[0]}"
    assert audited(file.parent, "method", "resource", "request_id", "code", "credential") == [
        ("CryptoService/Encrypt", *rest),
        ("KeyService/GetKey", *rest),
    ]


async def test_malformed_requests_are_audited(file):
    async with serving(file) as (_, send):
        assert await send("encrypt", plaintext="?") == (400, "ValidationException")
        assert await send("other") == (404, "InvalidUriPathException")
        assert await send("encrypt", plaintext="A" * 200_000) == (413, "ValidationException")
        # The body of an unknown access key is not read, so its size does not matter.
        assert await send("encrypt", ("B" * 20, KEY[1]), "A" * 200_000) == (401, "AuthenticationFailedException")
    assert audited(file.parent, "method", "principal", "code") == [
        ("CryptoService/Encrypt", "aws", "INVALID_FIELD"),
        ("xks/none", "aws", "INVALID_FIELD"),
        ("CryptoService/Authenticate", "", "PERMISSION_DENIED"),
    ]


async def test_a_node_that_cannot_serve_does_not_look_like_a_disabled_key(file):
    async with serving(file) as (node, send), AsyncClient(node.profile()) as kms:
        assert await send("encrypt") == (200, None)
        await kms.seal("node-1")
        assert await send("encrypt") == (503, "DependencyTimeoutException")


async def test_emptying_the_file_withdraws_access(file):
    async with serving(file) as (_, send):
        assert await send("encrypt") == (200, None)
        file.write_text("")
        assert await send("encrypt") == (401, "AuthenticationFailedException")


@pytest.mark.parametrize(
    ("content", "kept"), [(None, False), ("# none\n", False), ("credentials = []", False), (FILE[:-5], True)]
)
def test_only_a_damaged_file_keeps_the_previous_credentials(file, content, kept):
    credentials = Credentials(file)
    new = file.with_name("new.toml")
    new.write_text(content or "")
    new.rename(file) if content else file.unlink()
    with capture_logs() as logged:
        assert [credentials.find(KEY[0]) is not None for _ in range(2)] == [kept] * 2
    assert [line["event"] for line in logged] == [f"integration.credentials_{'unusable' if kept else 'withdrawn'}"]


@pytest.mark.parametrize(
    ("second", "problem"),
    [
        (FILE.replace(KEY[0], KEY[0].lower()), "access_key_id in [[credentials]] number 2 must be 20 to 30"),
        (FILE.replace(KEY[1], KEY[1] + "!"), "secret_access_key in [[credentials]] number 2 must be 43 to 64"),
        (FILE.replace("principal", "# principal"), "[[credentials]] number 2 lacks principal"),
        (FILE.replace("principal", "principle"), "number 2 has the unknown field principle; it takes"),
        (FILE + f'\n"{KEY[1]}" = 1', "number 2 has an unknown field"),
        (FILE.replace("[[credentials]]", "[[credential]]"), "the file has the unknown field credential"),
        (f"{KEY[1]}\n", f"is not valid TOML at line {FILE.count(chr(10)) + 2}, column"),
    ],
)
def test_a_mistake_in_the_credentials_is_located_without_quoting_a_secret(file, second, problem):
    file.write_text(f"{FILE}\n{second}")
    with pytest.raises(QkmsError) as caught:
        Credentials(file)
    assert problem in str(caught.value)
    assert KEY[1] not in str(caught.value)


def test_withdrawal_survives_a_transient_read_error(file):
    credentials = Credentials(file)
    file.with_name("new.toml").touch()
    file.with_name("new.toml").rename(file)
    with capture_logs() as logged, patch("pathlib.Path.read_bytes", side_effect=OSError(errno.EIO, "I/O error")):
        assert all(credentials.find(KEY[0]) for _ in range(2))
    assert (len(logged), credentials.find(KEY[0])) == (1, None)


def test_credentials_count_once_their_mode_is_corrected(file):
    credentials = Credentials(file)
    renewed = file.with_name("new.toml")
    renewed.write_text(FILE.replace(KEY[0], "B" * 20))
    renewed.chmod(0o644)
    renewed.rename(file)
    assert credentials.find("B" * 20) is None
    time.sleep(0.02)  # file systems count time in steps
    file.chmod(0o600)
    assert credentials.find("B" * 20) is not None


async def test_two_credentials_are_valid_while_one_replaces_the_other(file):
    new = "B" * 20, "t" * 43
    added = FILE.replace(KEY[0], new[0]).replace(KEY[1], new[1])
    async with serving(file) as (_, send):
        for content, statuses in ((FILE + added, [200, 200]), (added, [401, 200])):
            file.write_text(content)
            assert [(await send("encrypt", key))[0] for key in (KEY, new)] == statuses
