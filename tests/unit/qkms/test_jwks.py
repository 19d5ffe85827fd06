"""The public keys of issuers, as platforms publish them and as people save them."""

import json

import jwt
import pytest
from cryptography.hazmat.primitives import serialization as s
from cryptography.hazmat.primitives.asymmetric import rsa

from foreign_keys.issuer_keys import KEYS, to_jwk, to_pem
from qkms.issuers.jwks import JwksInvalid, list_algorithms, normalize_keys, read_jwks


@pytest.mark.parametrize("algorithm", KEYS)
def test_a_key_verifies_tokens_in_every_form(algorithm):
    token = jwt.encode({"a": 1}, jwt.Key.load(KEYS[algorithm], algorithm))
    pem = to_pem(KEYS[algorithm])
    jwk = to_jwk(algorithm)
    for text in (json.dumps(jwk), json.dumps({"keys": [jwk]}), pem, "the key:\r\n" + pem.replace("\n", "\r\n")):
        [key] = read_jwks(normalize_keys(text))
        assert jwt.decode(token, jwt.PyJWK(key, algorithm), list_algorithms(key)) == {"a": 1}


def test_a_key_with_an_algorithm_verifies_no_other():
    assert list_algorithms(to_jwk("RS256") | {"alg": "PS256"}) == ("PS256",)


def test_keys_that_cannot_verify_are_left_out():
    good = to_jwk("RS256")
    weak = to_jwk("RS256", rsa.generate_private_key(65537, 1024).public_key())  # noqa: S505
    changes = ({"use": "enc"}, {"key_ops": ["encrypt"]}, {"alg": "HS256"}, {"alg": "none"}, {"n": 1}, {"e": ""})
    others = [weak, {"kty": "AKP"}, to_jwk("ES256") | {"x": "AA"}, *(good | change for change in changes)]
    kept = read_jwks(json.dumps({"keys": [*others, good | {"kid": "1", "x5c": ["large"]}]}))
    assert kept == [{"kty": "RSA", "kid": "1", "n": good["n"], "e": good["e"]}]
    with pytest.raises(JwksInvalid, match="has no key"):
        read_jwks(json.dumps({"keys": others}))


def test_a_spiffe_bundle_gives_only_its_keys_for_tokens():
    keys = [to_jwk("ES256") | {"use": use, "kid": use} for use in ("x509-svid", "jwt-svid")]
    stored = normalize_keys(json.dumps({"keys": keys, "spiffe_sequence": 1}))
    assert [key["kid"] for key in read_jwks(stored)] == ["jwt-svid"]


def test_secret_keys_are_refused():
    pem = KEYS["ES256"].private_bytes(s.Encoding.PEM, s.PrivateFormat.PKCS8, s.NoEncryption()).decode()
    private = json.dumps({"keys": [to_jwk("RS256"), to_jwk("ES256", KEYS["ES256"])]})
    for text in (to_pem(KEYS["RS256"]) + pem, private, '{"kty": "oct", "k": "AAAA"}'):
        with pytest.raises(JwksInvalid, match="private or symmetric"):
            normalize_keys(text)


@pytest.mark.parametrize(
    "text", ["", "[]", '{"keys": 1}', '{"keys": [1]}', "-----BEGIN A-----\nAA\n-----END A-----"]
)
def test_other_text_is_refused(text):
    with pytest.raises(JwksInvalid):
        normalize_keys(text)
