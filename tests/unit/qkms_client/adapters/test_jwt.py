"""PyJWT issues tokens with keys of the cluster, and verifies them across rotations."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer

import jwt
import pytest

from basics.unique_keys import create_key
from qkms_client import errors as e
from qkms_client.jwt import JwtSigner
from qkms_client.key_objects import load_private_key
from qkms_client.testing import MemoryServer
from qkms_dev.cluster.waits import patient
from qkms_node.config.sections import Rule
from sdk_rigs.adapter_guides import count_calls, load_guide

pytestmark = [pytest.mark.node, pytest.mark.slow]

CLAIMS = {"sub": "alice"}


@pytest.fixture(autouse=True)
def _without_proxy(monkeypatch):
    monkeypatch.setenv("no_proxy", "*")


@contextmanager
def serve_jwks(kms, key):
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            body = json.dumps(kms.get_jwks(key)).encode()
            self.send_response(200)
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *arguments):
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.02,))
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()


def verify(kms, key, token, algorithm):
    jwk = jwt.PyJWKSet.from_dict(kms.get_jwks(key, algorithm=algorithm))[jwt.get_unverified_header(token)["kid"]]
    return jwt.decode(token, jwk, algorithms=[jwk.algorithm_name])


@pytest.mark.parametrize(
    ("algorithm", "names"),
    [
        ("ECDSA_P256_SHA256", "ES256"),
        ("ECDSA_P384_SHA384", "ES384"),
        ("ECDSA_P521_SHA512", "ES512"),
        ("ED25519", "EdDSA"),
        ("RSA_3072_PSS_SHA256", "PS256"),
        ("RSA_2048", "RS256 RS384 RS512 PS256 PS384 PS512"),
    ],
)
def test_tokens_verify_with_the_published_keys(kms, algorithm, names):
    name = create_key(kms, algorithm)
    key = load_private_key(kms, name)
    token = JwtSigner(kms, name).encode(CLAIMS)
    assert verify(kms, name, token, None) == CLAIMS
    [jwk] = kms.get_jwks(name)["keys"]
    assert (jwk["use"], jwk["alg"]) == ("sig", jwt.get_unverified_header(token)["alg"])
    for alg in names.split():
        assert (
            verify(kms, name, jwt.encode(CLAIMS, jwt.Key.load(key, alg), headers={"kid": key.kid}), alg) == CLAIMS
        )
        assert verify(kms, name, JwtSigner(kms, name, algorithm=alg).encode(CLAIMS), alg) == CLAIMS


@pytest.mark.parametrize("older", [False, True])
def test_signer_follows_a_rotation_with_one_call_per_token(kms, monkeypatch, older):
    name = create_key(kms, "ED25519", allow_older_versions=older)
    signer = JwtSigner(kms, name)
    signer.encode(CLAIMS)
    calls = count_calls(monkeypatch, kms, "sign", "get_public_key")
    signer.encode(CLAIMS)
    version = kms.rotate_key(name).version.version
    token = signer.encode(CLAIMS, headers={"typ": "at+jwt"})
    signer.encode(CLAIMS)
    assert calls == ["sign", "sign", "get_public_key", "sign", "sign"]
    assert jwt.get_unverified_header(token) == {"alg": "EdDSA", "kid": f"{name}/{version}", "typ": "at+jwt"}
    assert verify(kms, name, token, "EdDSA") == CLAIMS


@pytest.mark.parametrize(
    ("call", "error"), [("disable_version", e.VersionDisabled), ("compromise_version", e.VersionCompromised)]
)
def test_signer_resumes_when_an_unusable_version_is_replaced(kms, call, error):
    name = create_key(kms, "ED25519", lead_time=timedelta(minutes=15))
    signer = JwtSigner(kms, name)
    signer.encode(CLAIMS)
    getattr(kms, call)(name, 1)
    with pytest.raises(error):
        signer.encode(CLAIMS)
    kms.rotate_key(name)
    assert verify(kms, name, signer.encode(CLAIMS), "EdDSA") == CLAIMS


def test_sudden_rotations_under_load_fail_no_token(kms):
    name = create_key(kms, "ECDSA_P256_SHA256")
    signer = JwtSigner(kms, name)
    done = threading.Event()

    def issue():
        tokens = []
        while not done.is_set():
            tokens.append(signer.encode(CLAIMS))
        return tokens

    with ThreadPoolExecutor() as pool:
        issuers = [pool.submit(issue) for _ in range(4)]
        try:
            for _ in range(15):
                kms.rotate_key(name)
        finally:
            done.set()
    tokens = [token for issuer in issuers for token in issuer.result()]
    with serve_jwks(kms, name) as address:
        jwks = jwt.PyJWKClient(address)
        keys = [jwks.get_signing_key_from_jwt(token) for token in tokens]
    assert all(jwt.decode(token, key) == CLAIMS for token, key in zip(tokens, keys, strict=True))
    assert len({key.key_id for key in keys}) > 1


async def test_guide_rejects_no_token_across_gradual_rotations(tmp_path):
    """With the guide's permissions, and a verifier that never refetches for an unknown `kid`."""
    rules = [
        Rule(principals=("*/operator",), actions=("*",), keys=("*",)),
        Rule(principals=("*/issuer",), actions=("crypto.sign", "crypto.public_key"), keys=("*",)),
    ]
    with (
        MemoryServer(rules, timeout_s=patient(15)) as server,
        server.client("operator") as operator,
        server.client("issuer") as kms,
        serve_jwks(kms, "tokens") as address,
        ThreadPoolExecutor() as pool,
    ):
        times = {"lead_time": timedelta(seconds=patient(1)), "max_staleness": timedelta(seconds=1)}
        operator.create_key("tokens", algorithm="ECDSA_P256_SHA256", **times)
        url = '"https://login.example.com/.well-known/jwks.json"'
        guide = load_guide("signing.md", kms, tmp_path, url, f'"{address}", lifespan=0.2')
        assert guide["verify_token"](await guide["issue_token_async"]("alice")) == "alice"

        def use_until(version):
            kid = ""
            while kid != f"tokens/{version}":
                token = guide["issue_token"]("alice")
                assert guide["verify_token"](token) == "alice"
                kid = jwt.get_unverified_header(token)["kid"]

        for version in (2, 3):
            operator.begin_rotation("tokens")
            list(pool.map(use_until, [version] * 3))


def test_wrong_algorithms_and_headers_are_refused(kms):
    name = create_key(kms, "ECDSA_P384_SHA384")
    for algorithm in ("ES256", "HS256", "none"):
        with pytest.raises(e.AlgorithmUnsuitable, match=f"cannot sign {algorithm}; it signs ES384"):
            JwtSigner(kms, name, algorithm=algorithm).encode(CLAIMS)
    with pytest.raises(e.AlgorithmUnsuitable, match="use an ECDSA"):
        JwtSigner(kms, create_key(kms, "ML_DSA_44")).encode(CLAIMS)
    for header in ("kid", "alg"):
        with pytest.raises(ValueError, match="the signer sets them"):
            JwtSigner(kms, name).encode(CLAIMS, headers={header: "none"})
