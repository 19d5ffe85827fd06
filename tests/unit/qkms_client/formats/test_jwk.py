"""Public keys as JSON Web Keys: they verify the cluster's signatures, and name their version."""

import json
from collections.abc import AsyncIterator, Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
from click.testing import CliRunner
from cryptography.hazmat.primitives.asymmetric import ec, mldsa, padding, rsa
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from cryptography.hazmat.primitives.asymmetric.utils import encode_dss_signature
from cryptography.hazmat.primitives.hashes import SHA256, SHA384, SHA512
from structlog.testing import capture_logs

from qkms.base64_text import decode_url_safe
from qkms_client import Algorithm, Client
from qkms_client import errors as e
from qkms_client.cli.main import main
from qkms_client.cli.printing import failure
from qkms_client.testing import MemoryServer
from qkms_dev.cluster.waits import patient
from sdk_rigs.either_client import Sdk
from sdk_rigs.profile_files import write_profile

pytestmark = pytest.mark.node

MESSAGE = b"header.payload"
PSS = padding.PSS(padding.MGF1(SHA256()), 32)
CURVES = {
    "P-256": (ec.SECP256R1(), SHA256()),
    "P-384": (ec.SECP384R1(), SHA384()),
    "P-521": (ec.SECP521R1(), SHA512()),
}
ML_DSA = {
    "ML-DSA-44": mldsa.MLDSA44PublicKey,
    "ML-DSA-65": mldsa.MLDSA65PublicKey,
    "ML-DSA-87": mldsa.MLDSA87PublicKey,
}
SIGNING = {
    "ED25519": {"kty": "OKP", "crv": "Ed25519", "use": "sig", "alg": "EdDSA"},
    "ECDSA_P256_SHA256": {"kty": "EC", "crv": "P-256", "use": "sig", "alg": "ES256"},
    "ECDSA_P384_SHA384": {"kty": "EC", "crv": "P-384", "use": "sig", "alg": "ES384"},
    "ECDSA_P521_SHA512": {"kty": "EC", "crv": "P-521", "use": "sig", "alg": "ES512"},
    "RSA_2048": {"kty": "RSA", "use": "sig", "alg": "RS256"},
    "RSA_3072_PSS_SHA256": {"kty": "RSA", "use": "sig", "alg": "PS256"},
    "ML_DSA_65": {"kty": "AKP", "use": "sig", "alg": "ML-DSA-65"},
}


@pytest.fixture(scope="module")
def server() -> Iterator[MemoryServer]:
    with capture_logs(), MemoryServer(timeout_s=patient(30)) as running:
        yield running


@pytest.fixture(scope="module")
def owner(server: MemoryServer) -> Iterator[Client]:
    with server.client("tokens") as client:
        yield client


@pytest.fixture
async def kms(server: MemoryServer, kind: str) -> AsyncIterator[Sdk]:
    made = Sdk(server.profile("tokens"), kind)
    yield made
    await made.close()


def made(owner: Client, algorithm: str) -> str:
    key = f"key-{uuid4().hex[:12]}"
    owner.create_key(key, algorithm=algorithm)
    return key


def data(jwk: dict[str, str], name: str) -> bytes:
    assert "=" not in jwk[name]
    return decode_url_safe(jwk[name])


def check(jwk: dict[str, str], signature: bytes) -> None:
    """Verifies a signature using only the JWK and its RFC."""
    public: Any
    match jwk["kty"]:
        case "OKP":
            Ed25519PublicKey.from_public_bytes(data(jwk, "x")).verify(signature, MESSAGE)
        case "EC":
            curve, digest = CURVES[jwk["crv"]]
            x = data(jwk, "x")
            y = data(jwk, "y")
            half = len(signature) // 2
            assert len(x) == len(y) == half == (curve.key_size + 7) // 8
            public = ec.EllipticCurvePublicKey.from_encoded_point(curve, b"\4" + x + y)
            r, s = (int.from_bytes(part, "big") for part in (signature[:half], signature[half:]))
            public.verify(encode_dss_signature(r, s), MESSAGE, ec.ECDSA(digest))
        case "RSA":
            n, exponent = (int.from_bytes(data(jwk, name), "big") for name in ("n", "e"))
            rsa.RSAPublicNumbers(exponent, n).public_key().verify(signature, MESSAGE, PSS, SHA256())
        case _:
            ML_DSA[jwk["alg"]].from_public_bytes(data(jwk, "pub")).verify(signature, MESSAGE)


@pytest.mark.parametrize("algorithm", SIGNING)
def test_a_jwk_verifies_what_its_version_signed(owner: Client, algorithm: str) -> None:
    key = made(owner, algorithm)
    public = owner.get_public_key(key)
    signed = owner.sign(key, MESSAGE, version=public.version, p1363=algorithm.startswith("ECDSA"))
    jwk = public.jwk()
    assert {name: jwk[name] for name in ("kid", *SIGNING[algorithm])} == {"kid": f"{key}/1", **SIGNING[algorithm]}
    check(jwk, signed.signature)
    assert owner.get_jwks(key) == {"keys": [jwk]}


async def test_the_set_has_exactly_the_versions_that_may_verify(kms: Sdk, owner: Client) -> None:
    one, other = made(owner, "ED25519"), made(owner, "ECDSA_P256_SHA256")
    for _ in range(4):
        owner.rotate_key(one)
    owner.stage_version(one)
    owner.disable_version(one, 2)
    owner.compromise_version(one, 3)
    owner.update_key(one, allow_compromised_decrypt=True)
    owner.destroy_version(one, 4, grace=timedelta(days=1))
    published = await kms("get_jwks", [one, owner.get_key(other)])
    assert [jwk["kid"] for jwk in published["keys"]] == [f"{one}/1", f"{one}/5", f"{other}/1"]
    owner.update_key(one, min_decrypt_version=5)
    owner.disable_key(other)
    published = await kms("get_jwks", (one, other))
    assert [jwk["kid"] for jwk in published["keys"]] == [f"{one}/5"]


def test_a_chosen_alg_applies_to_the_keys_that_fit_it(owner: Client) -> None:
    keys = [made(owner, "RSA_2048"), made(owner, "ED25519")]
    for alg, expected in (("PS384", ["PS384", "EdDSA"]), ("Ed25519", ["RS256", "Ed25519"])):
        assert [jwk["alg"] for jwk in owner.get_jwks(keys, algorithm=alg)["keys"]] == expected
    assert owner.get_public_key(keys[0]).jwk("RSA-OAEP-256")["use"] == "enc"
    with pytest.raises(ValueError, match="RSA_2048 cannot have the alg 'ES256'; choose from RS256"):
        owner.get_jwks(keys, algorithm="ES256")


async def test_keys_without_a_jwk_form_are_named(kms: Sdk, owner: Client) -> None:
    with pytest.raises(ValueError, match="ML_KEM_768 has no JWK form; these algorithms have one: ECDSA"):
        await kms("get_jwks", made(owner, "ML_KEM_768"))
    with pytest.raises(e.AlgorithmUnsuitable):
        await kms("get_jwks", made(owner, "HMAC_SHA256"))
    with pytest.raises(e.KeyNotFound):
        await kms("get_jwks", "no-such-key")


def test_the_command_line_prints_sets_and_single_keys(server: MemoryServer, owner: Client, tmp_path: Path) -> None:
    profile = write_profile(server.profile("tokens"), tmp_path / "profile.toml")

    def qkms(*arguments: str) -> Any:
        return CliRunner().invoke(main, arguments, env={"QKMS_PROFILE": str(profile)})

    one, other = made(owner, "ED25519"), made(owner, "ED25519")
    owner.rotate_key(one)
    published = qkms("jwks", one, other)
    assert json.loads(published.stdout) == owner.get_jwks([one, other])
    assert len(json.loads(published.stdout)["keys"]) == 3
    assert json.loads(qkms("public-key", one, "--version", "1", "--jwk").stdout)["kid"] == f"{one}/1"
    for arguments in (("jwks", one), ("public-key", one, "--jwk")):
        assert '"alg": "Ed25519"' in qkms(*arguments, "--algorithm", "Ed25519").stdout
    assert qkms("public-key", one, "--algorithm", "Ed25519").exit_code == failure.USAGE
    kem = made(owner, Algorithm.ML_KEM_768)
    for arguments in (("jwks", kem), ("public-key", kem, "--jwk"), ("public-key", one, "--jwk", "--raw")):
        refused = qkms(*arguments)
        assert (refused.exit_code, refused.stdout) == (failure.USAGE, "")
