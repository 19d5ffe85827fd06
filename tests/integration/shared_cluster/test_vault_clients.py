"""Programs with hvac, Vault's client for Python, use the cluster after a change of address."""

import base64
import hashlib
import hmac

import hvac
import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import load_pem_public_key
from hvac import exceptions

from qkms_client import AuditChain

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def text(value):
    return base64.b64encode(value).decode()


@pytest.fixture
def vault(faces, healthy):
    return hvac.Client(faces["vault"]["address"], faces["vault"]["token"], verify=faces["vault"]["ca"])


@pytest.fixture
def transit(vault):
    return vault.secrets.transit


def test_what_is_encrypted_here_opens_there(transit, healthy, new_key_id):
    key = new_key_id()
    made = transit.encrypt_data(key, text(b"secret"))["data"]
    assert made["ciphertext"].startswith("vault:v1:"), "the key was created on first use, as in Vault"
    own = base64.b64decode(made["ciphertext"].rpartition(":")[2])
    assert healthy.payments.decrypt(key, own).plaintext == b"secret"
    sealed = healthy.payments.encrypt(key, b"other", context={"context": text(b"acme")}, aad=b"row 7")
    opened = transit.decrypt_data(
        key, f"vault:v1:{text(sealed.ciphertext)}", context=text(b"acme"), associated_data=text(b"row 7")
    )
    assert base64.b64decode(opened["data"]["plaintext"]) == b"other"


def test_a_key_lives_as_in_vault(transit, new_key_id):
    key = new_key_id()
    transit.create_key(key, auto_rotate_period="24h")
    old = transit.encrypt_data(key, text(b"secret"))["data"]["ciphertext"]
    transit.rotate_key(key)
    shown = transit.read_key(key)["data"]
    assert (shown["latest_version"], shown["auto_rotate_period"], list(shown["keys"])) == (2, 86_400, ["1", "2"])
    new = transit.rewrap_data(key, old)["data"]["ciphertext"]
    assert new.startswith("vault:v2:")
    transit.update_key_configuration(key, min_decryption_version=2)
    assert base64.b64decode(transit.decrypt_data(key, new)["data"]["plaintext"]) == b"secret"
    with pytest.raises(exceptions.InvalidRequest):
        transit.decrypt_data(key, old)
    assert key in transit.list_keys()["data"]["keys"]
    with pytest.raises(exceptions.InvalidRequest, match="deletion is not allowed"):
        transit.delete_key(key)


def test_mounts_and_deletions_apply_at_every_node(faces, healthy, new_key_id):
    settings = faces["vault"]
    mount = f"{new_key_id()}/prod"
    first, second, third = (
        hvac.Client(at, settings["token"], verify=settings["ca"]) for at in settings["addresses"][:3]
    )
    for _ in range(2):
        first.sys.enable_secrets_engine("transit", mount)
        assert second.secrets.transit.create_key("k", mount_point=mount)["data"]["latest_version"] == 1
        assert third.secrets.transit.rotate_key("k", mount)["data"]["latest_version"] == 2
        assert f"{mount}/" in third.sys.list_mounted_secrets_engines()
        second.sys.disable_secrets_engine(mount)
        with pytest.raises(exceptions.InvalidPath):
            third.secrets.transit.read_key("k", mount)


def test_items_of_a_batch_succeed_and_fail_alone(transit, new_key_id):
    key = new_key_id()
    transit.create_key(key)
    items = [{"plaintext": text(b"one"), "reference": "a"}, {"plaintext": text(b"two")}]
    sealed = transit.encrypt_data(key, batch_input=items)["data"]["batch_results"]
    assert sealed[0]["reference"] == "a"
    items = [{"ciphertext": one["ciphertext"]} for one in sealed]
    opened = transit.decrypt_data(key, batch_input=items)["data"]["batch_results"]
    assert [base64.b64decode(one["plaintext"]) for one in opened] == [b"one", b"two"]
    items[1]["ciphertext"] = "vault:v1:AAAA"
    with pytest.raises(exceptions.InvalidRequest) as failed:
        transit.decrypt_data(key, batch_input=items)
    assert text(b"one") in failed.value.text


def test_signatures_and_macs_verify_here_and_with_other_libraries(transit, new_key_id):
    signing, sealing = new_key_id(), new_key_id()
    transit.create_key(signing, key_type="ecdsa-p256")
    signature = transit.sign_data(signing, text(b"message"))["data"]["signature"]
    public = load_pem_public_key(transit.read_key(signing)["data"]["keys"]["1"]["public_key"].encode())
    public.verify(base64.b64decode(signature.rpartition(":")[2]), b"message", ec.ECDSA(SHA256()))
    assert transit.verify_signed_data(signing, text(b"message"), signature=signature)["data"]["valid"]
    assert not transit.verify_signed_data(signing, text(b"another"), signature=signature)["data"]["valid"]
    jws = transit.sign_data(signing, text(b"message"), marshaling_algorithm="jws")["data"]["signature"]
    verified = transit.verify_signed_data(signing, text(b"message"), signature=jws, marshaling_algorithm="jws")
    assert verified["data"]["valid"]
    transit.create_key(sealing)
    mac = transit.generate_hmac(sealing, text(b"message"), algorithm="sha2-512")["data"]["hmac"]
    verified = transit.verify_signed_data(sealing, text(b"message"), hmac=mac, hash_algorithm="sha2-512")
    assert verified["data"]["valid"]


def test_keys_and_random_bytes_are_given_out(transit, new_key_id):
    key = new_key_id()
    transit.create_key(key, exportable=True)
    exported = transit.export_key(key, "encryption-key", "latest")["data"]["keys"]
    assert len(base64.b64decode(exported["1"])) == 32
    made = transit.generate_data_key(key, "plaintext", bits=512)["data"]
    assert transit.decrypt_data(key, made["ciphertext"])["data"]["plaintext"] == made["plaintext"]
    assert len(base64.b64decode(transit.generate_random_bytes(16)["data"]["random_bytes"])) == 16
    digest = transit.hash_data(text(b"x"), algorithm="sha2-256")["data"]["sum"]
    assert hmac.compare_digest(digest, hashlib.sha256(b"x").hexdigest())


def test_a_token_comes_from_a_certificate_and_ends_when_it_is_revoked(faces, healthy):
    files = faces["vault"]["certificate"], faces["vault"]["private_key"]
    certified = hvac.Client(faces["vault"]["address"], verify=faces["vault"]["ca"], cert=files)
    assert "keys" in certified.secrets.transit.list_keys()["data"], "a certificate alone suffices"
    made = certified.auth.cert.login(cert_pem=files[0], key_pem=files[1], cacert=False)["auth"]
    alone = hvac.Client(faces["vault"]["address"], made["client_token"], verify=faces["vault"]["ca"])
    assert alone.auth.token.lookup_self()["data"]["display_name"] == "spiffe://qkms.dev/service/payments"
    assert 3_000 < alone.auth.token.renew_self(increment="2h")["auth"]["lease_duration"] <= 3_600
    elsewhere = hvac.Client(faces["vault"]["addresses"][1], made["client_token"], verify=faces["vault"]["ca"])
    healthy.observer.wait_agreement()
    assert elsewhere.is_authenticated()
    alone.auth.token.revoke_self()
    healthy.observer.wait_agreement()
    with pytest.raises(exceptions.Forbidden):
        elsewhere.secrets.transit.list_keys()


def test_refusals_have_vaults_form_and_are_audited(faces, vault, healthy):
    with pytest.raises(exceptions.InvalidPath):
        vault.secrets.transit.read_key("absent")
    with pytest.raises(exceptions.InvalidPath, match="only the transit engine"):
        vault.adapter.get("/v1/secret/data/x")
    with pytest.raises(exceptions.InvalidRequest, match="not supported"):
        hvac.Client(
            vault.url, vault.token, verify=faces["vault"]["ca"], namespace="team"
        ).secrets.transit.read_key("absent")
    with pytest.raises(exceptions.Forbidden):
        hvac.Client(vault.url, "wrong", verify=faces["vault"]["ca"]).secrets.transit.read_key("absent")
    records = healthy.operator.query_audit(AuditChain.CALLS, node=healthy.nodes[0])
    assert ("PolicyService/Authenticate", "PERMISSION_DENIED") in {(r.method, r.code) for r in records}
    assert vault.sys.read_health_status(method="GET")["initialized"]
    assert not vault.sys.read_seal_status()["sealed"]
