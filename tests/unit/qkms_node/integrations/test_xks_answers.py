"""What AWS KMS is told when a request fails, and what the audit has of it."""

import json
import time

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials as AwsCredentials

from qkms_node.api.caller import Caller
from qkms_node.errors import QkmsError
from qkms_node.frontends.http import Request
from qkms_node.frontends.xks.api import XksApi
from qkms_node.frontends.xks.credentials import Credentials
from signed_by_aws import CALLER

KEY = "A" * 20, "s" * 43
FILE = f'[[credentials]]\naccess_key_id = "{KEY[0]}"\nsecret_access_key = "{KEY[1]}"\nprincipal = "aws"\n'


class Node:
    """Records calls, allows nothing to callers in AWS, and has no keys while it is sealed."""

    def __init__(self):
        self.recorded = []

    def require(self, principal, action, key_id):
        raise QkmsError("PERMISSION_DENIED", principal)

    async def run(self, principal, method, about, work):
        try:
            return await work()
        except QkmsError as error:
            self.recorded.append((method, about.name, about.request_id, error.code))
            raise

    async def to_encrypt(self, *_):
        raise QkmsError("SEALED", "this node is sealed")


async def ask(folder, node, method, *check_callers):
    """The status and error of a signed request."""
    file = folder / "aws.toml"
    file.touch(0o600)
    file.write_text(FILE)
    api = XksApi(node, node, Credentials(file), list, "", "1", check_callers)
    path = f"/kms/xks/v1/keys/archive/{method}"
    body = json.dumps({"requestMetadata": CALLER, "encryptionAlgorithm": "AES_GCM", "plaintext": ""})
    signed = AWSRequest("POST", f"https://node{path}", {"Host": "node"}, body)
    SigV4Auth(AwsCredentials(*KEY), "kms-xks-proxy", "eu-west-1").add_auth(signed)
    headers = {name.lower(): value for name, value in signed.headers.items()}

    async def receive():
        return body.encode()

    request = Request("POST", path, {}, headers, body.encode(), Caller("xks"), path, None, receive)
    caller = await api.authenticate(request)
    try:
        answer = await api.serve(caller, request)
    except QkmsError as error:
        answer = await api.refuse(caller, request, error)
    return answer.status, json.loads(answer.body)["errorName"]


async def test_a_caller_in_aws_without_rights_is_in_the_audit(tmp_path):
    for method, call in (("encrypt", "CryptoService/Encrypt"), ("metadata", "KeyService/GetKey")):
        node = Node()
        assert await ask(tmp_path, node, method, "awsPrincipalArn") == (403, "AccessDeniedException")
        assert node.recorded == [(call, "keys/archive", CALLER["kmsRequestId"], "PERMISSION_DENIED")]


async def test_a_node_that_cannot_serve_does_not_look_like_a_disabled_key(tmp_path):
    assert await ask(tmp_path, Node(), "encrypt") == (503, "DependencyTimeoutException")


def test_credentials_count_once_their_mode_is_corrected(tmp_path):
    file = tmp_path / "aws.toml"
    file.touch(0o600)
    file.write_text(FILE)
    credentials = Credentials(file)
    renewed = tmp_path / "new.toml"
    renewed.write_text(FILE.replace(KEY[0], "B" * 20))
    renewed.chmod(0o644)
    renewed.rename(file)
    assert credentials.find("B" * 20) is None
    time.sleep(0.02)  # file systems count time in steps
    file.chmod(0o600)
    assert credentials.find("B" * 20) is not None
