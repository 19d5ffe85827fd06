"""Requests signed by botocore, as those of AWS KMS are."""

import json
import ssl
from typing import Any

import httpx
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from qkms_dev.cluster.waits import patient

CALLER = {
    "awsPrincipalArn": "arn:aws:iam::123456789012:user/Alice",
    "kmsKeyArn": "arn:aws:kms:eu-west-1:123456789012:key/1",
    "kmsOperation": "Encrypt",
    "kmsRequestId": "4112f4d6-db54-4af4-ae30-c55a22a8dfae",
}


def ask(url: str, key: tuple[str, str], trusted: ssl.SSLContext, **content: Any) -> tuple[int, Any]:
    """Sends a request; returns the status and the answer. `key`: access key id and secret."""
    body = json.dumps({"requestMetadata": CALLER, **content})
    request = AWSRequest("POST", url, headers={"Content-Type": "application/json"}, data=body)
    SigV4Auth(Credentials(*key), "kms-xks-proxy", "eu-west-1").add_auth(request)
    headers = dict(request.prepare().headers)
    answer = httpx.post(url, content=body, headers=headers, verify=trusted, timeout=patient(5))
    return answer.status_code, answer.json()
