"""The code in the SDK guide and in the page on testing works as they say."""

import base64
import json
import re
from collections.abc import Iterator
from pathlib import Path
from runpy import run_path
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.utils import encode_dss_signature
from cryptography.hazmat.primitives.hashes import SHA256

from qkms_client import Client
from qkms_client.errors import InvalidField, PlaintextTooLarge, QkmsError, RateLimited
from qkms_client.testing import MemoryServer
from qkms_dev.cluster.waits import patient

PAGES = [Path(__file__).parents[3] / "docs/develop" / name for name in ("sdk.md", "testing.md")]


@pytest.fixture(scope="module")
def page(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    """The names that the pages' code defines."""
    text = "".join(path.read_text() for path in PAGES)
    blocks = re.findall(r"^```python\n(.*?)^```", text, re.DOTALL | re.MULTILINE)
    service = tmp_path_factory.mktemp("service") / "service.py"
    service.write_text("\n".join(blocks))
    return run_path(str(service))


@pytest.fixture(scope="module")
def kms() -> Iterator[Client]:
    with MemoryServer(timeout_s=patient(15)) as server, server.client("shop") as client:
        yield client


def test_an_error_becomes_an_http_response(
    page: dict[str, Any], kms: Client, caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.raises(QkmsError) as caught:
        kms.encrypt("no-such-key", b"")
    assert page["to_response"](caught.value) == (404, {}, "NOT_FOUND")
    assert "KEY_NOT_FOUND" in caplog.text
    late = RateLimited("too many", retry_after=0.2)
    assert page["to_response"](late) == (429, {"Retry-After": "1"}, "LIMITED")


def test_a_key_refuses_a_context_without_the_tenant(page: dict[str, Any], kms: Client) -> None:
    page["create_cards"](kms)
    with pytest.raises(InvalidField, match="lacks 'tenant'"):
        kms.encrypt("cards", b"4111")
    assert kms.encrypt("cards", b"4111", context={"tenant": "acme"}).version == 1


def test_a_batch_returns_an_error_for_the_failed_item_only(page: dict[str, Any]) -> None:
    with MemoryServer(timeout_s=patient(15)) as server, server.client("shop") as kms:
        page["create_cards"](kms)
        ciphertext, error = page["encrypt_cards"](kms, "acme", [b"4111", bytes(65_537)])
        assert page["decrypt_card"](kms, "acme", ciphertext) == b"4111"
        assert isinstance(error, PlaintextTooLarge)


@pytest.mark.parametrize("name", re.findall(r"^def (test_\w+)", PAGES[1].read_text(), re.MULTILINE))
def test_the_example_of_a_test_passes(page: dict[str, Any], name: str) -> None:
    page[name]()


def test_a_token_verifies_with_the_published_keys(page: dict[str, Any], kms: Client) -> None:
    kms.create_key("tokens", algorithm="ECDSA_P256_SHA256")
    tokens = [page["sign_jwt"](kms, {"sub": "alice"})]
    kms.rotate_key("tokens")
    tokens.append(page["sign_jwt"](kms, {"sub": "bob"}))
    published = {jwk["kid"]: jwk for jwk in kms.get_jwks("tokens")["keys"]}
    for number, text in enumerate(tokens, 1):
        header, claims, signature = (base64.urlsafe_b64decode(part + "===") for part in text.split("."))
        assert json.loads(header) == {"alg": "ES256", "kid": f"tokens/{number}"}
        assert json.loads(claims)["sub"] in ("alice", "bob")
        jwk = published[json.loads(header)["kid"]]
        x, y = (int.from_bytes(base64.urlsafe_b64decode(jwk[name] + "==="), "big") for name in "xy")
        r, s = (int.from_bytes(half, "big") for half in (signature[:32], signature[32:]))
        public = ec.EllipticCurvePublicNumbers(x, y, ec.SECP256R1()).public_key()
        public.verify(encode_dss_signature(r, s), text.rpartition(".")[0].encode(), ec.ECDSA(SHA256()))
