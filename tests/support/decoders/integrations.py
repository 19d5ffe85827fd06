"""Rows for what clients of other protocols send."""

import json
from datetime import timedelta

from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from jwt.utils import base64url_encode

from decoders.proto import RSA_KEY
from decoders.table import NO_TOML, Decoder, file, folder, text
from protocols.signed_by_aws import CALLER
from qkms.issuers import jwks
from qkms.pki.authority import Authority
from qkms_client.errors import InvalidField
from qkms_client.formats import cloud_imports
from qkms_node.access import jwts
from qkms_node.errors import QkmsError
from qkms_node.frontends.kmip import ttlv
from qkms_node.frontends.vault import api as vault_api
from qkms_node.frontends.vault import fields
from qkms_node.frontends.xks import credentials, signature
from qkms_node.frontends.xks import requests as xks
from qkms_node.ledger.kmip import index, labels
from qkms_node.pki import logins
from qkms_node.service.crypto import xks as cipher

SIGNATURE = (
    f"AWS4-HMAC-SHA256 Credential={'A' * 20}/20260101/eu-west-1/kms-xks-proxy/aws4_request, "
    f"SignedHeaders=host;x-amz-date, Signature={'0' * 64}"
)
CREDENTIALS = (
    f'[[credentials]]\naccess_key_id = "{"A" * 20}"\nsecret_access_key = "{"x" * 43}"\nprincipal = "aws"\n'
)
ISSUER_KEY = RSA_KEY.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
ISSUER_KEYS = jwts.KeySet(jwks.read_jwks(jwks.normalize_keys(ISSUER_KEY.decode())))
LOGIN = logins.sign_login(Authority.generate("CA"), RSA_KEY.public_key(), "spiffe://a/b", "ci", 7, timedelta(1), 1)
SECRETS = folder("aws credentials") / "aws.toml"


def _signer(raw: bytes) -> object:
    header, _, target = raw.decode("latin-1").partition("\n")
    headers = {"authorization": header, "x-amz-date": "20260101T000000Z", "host": "h"}
    claim = signature.read_claim(headers, 1_767_225_600)
    return signature.verify(signature.Signed("POST", target, headers, raw), claim, "secret")


def _token(raw):
    """Takes header, claims and signature as lines, so that changes reach the JSON."""
    token = jwts.read_token(b".".join(map(base64url_encode, raw.split(b"\n", 2))).decode(), 1_000)
    jwts.find_signers(token, [ISSUER_KEYS])
    return token.require_audience("qkms")


def _vault(raw: bytes) -> object:
    body = vault_api._body(raw)
    return fields.decode_versioned("ciphertext", fields.text(body, "ciphertext")), fields.duration(body, "ttl")


DECODERS = (
    Decoder(
        "KMIP message",
        ("qkms_node.frontends.kmip.ttlv",),
        ttlv.decode,
        ttlv.encode(
            ttlv.structure(
                1,
                [
                    ttlv.Item(2, ttlv.Type.TEXT, "name"),
                    ttlv.Item(3, ttlv.Type.BOOLEAN, True),
                    ttlv.structure(4, [ttlv.Item(5, ttlv.Type.BYTES, b"key"), ttlv.Item(6, ttlv.Type.TIME, -1)]),
                ],
            )
        ),
        (ttlv.Malformed,),
    ),
    Decoder(
        "labels of a KMIP object",
        ("qkms_node.ledger.kmip.labels", "qkms_node.ledger.kmip.index"),
        lambda raw: [
            list(index.list_terms(each))
            for each in labels.decode_labels({f"{labels.METADATA}-0": raw.decode("latin-1")}).attributes
        ],
        b"QgElAQAAABBCAFYHAAAAAWEAAAAAAAAA",
        (labels.DamagedLabels,),
    ),
    Decoder(
        "request of Vault's API",
        ("qkms_node.frontends.vault.api", "qkms_node.frontends.vault.fields"),
        _vault,
        json.dumps({"ciphertext": "vault:v1:AAAA", "ttl": "24h"}).encode(),
        (QkmsError,),
    ),
    Decoder(
        "request of AWS KMS",
        ("qkms_node.frontends.xks.requests",),
        lambda raw: (xks.read_audited(raw), xks.decode(raw, xks.Encrypt)),
        json.dumps({"requestMetadata": CALLER, "plaintext": "AAAA", "encryptionAlgorithm": "AES_GCM"}).encode(),
        (QkmsError,),
    ),
    Decoder(
        "metadata of a ciphertext in AWS",
        ("qkms_node.service.crypto.xks",),
        cipher.version_and_salt,
        cipher.metadata(1, bytes(cipher.SALT_BYTES)),
        (cipher.Altered,),
    ),
    Decoder(
        "signature of AWS KMS",
        ("qkms_node.frontends.xks.signature",),
        _signer,
        f"{SIGNATURE}\n/kms/xks/v1/health?a=%20b".encode(),
        (signature.SignatureRefused,),
        refused=True,
    ),
    Decoder(
        "credentials of AWS KMS",
        ("qkms_node.frontends.xks.credentials",),
        file(SECRETS, lambda: credentials.Credentials(SECRETS)),
        CREDENTIALS.encode(),
        (QkmsError,),
        regressions=NO_TOML,
    ),
    Decoder(
        "public keys of an issuer in PEM",
        ("qkms.issuers.jwks",),
        text(jwks.normalize_keys),
        ISSUER_KEY,
        (jwks.JwksInvalid,),
    ),
    Decoder(
        "token of a login",
        ("qkms_node.access.jwts",),
        _token,
        b'{"alg":"RS256","kid":"k"}\n{"iss":"i","aud":["qkms"],"exp":9.5,"iat":1,"nbf":1}\n' + bytes(256),
        (jwts.LoginRefused,),
        regressions=(b"[" * 5_000 + b"\n{}\nx", b'{"alg":"RS256"}\n{"iss":"i","exp":1e999}\nx'),
    ),
    Decoder(
        "certificate of a login", ("qkms_node.pki.logins",), logins.read_login, LOGIN.certificate, (ValueError,)
    ),
    Decoder(
        "JWK Set of an issuer",
        ("qkms.issuers.jwks",),
        jwks.read_jwks,
        jwks.normalize_keys(ISSUER_KEY.decode()).encode(),
        (jwks.JwksInvalid,),
        regressions=(b'{"crv": []}', b"[" * 5_000),
    ),
    Decoder(
        "wrapping key of a cloud",
        ("qkms_client.formats.cloud_imports",),
        lambda raw: cloud_imports.wrap_for(cloud_imports.Cloud.AWS, raw, bytes(32)),
        RSA_KEY.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo),
        (InvalidField,),
    ),
)
