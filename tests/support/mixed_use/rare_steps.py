"""Short stories about features that do not meet the walk's keys. A walk tells each once, at a random place."""

import asyncio
import hashlib
import hmac
import io
from base64 import b64decode
from datetime import timedelta

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from cryptography.hazmat.primitives.asymmetric.padding import MGF1, OAEP
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.keywrap import aes_key_wrap_with_padding
from cryptography.hazmat.primitives.serialization import load_pem_public_key

from mixed_use.frontends import encoded
from mixed_use.keys import Key
from mixed_use.transfer_steps import PASSPHRASE
from mixed_use.use_steps import split
from mixed_use.walk import ERASING_MS, story
from protocols.kmip_requests import EVERY_USE, Date, key_block, read, registration, template
from protocols.vault_backups import make_backup
from qkms.pki.development import Identity
from qkms_client import AuditChain, Rule
from qkms_node.frontends.kmip.enumerations import Algorithm, Hashing, ObjectType, Operation
from qkms_node.frontends.kmip.tags import Tag
from qkms_node.ledger.kmip.records import Usage

DATA = b"attack at dawn"


async def expect_refusal(walk, call, code):
    await walk.attempt(walk.expect(call, code))


@story
async def a_tenant_has_quotas(walk):
    admin = walk.admin
    walk.forgotten |= {"acme.a", "acme.b"}
    await admin.create_tenant("acme", max_keys=1, max_versions=2)
    await admin.create_key("acme.a")
    await expect_refusal(walk, admin.create_key("acme.b"), "QUOTA_EXCEEDED")
    await expect_refusal(walk, walk.vault(walk.operator, "transit/keys/acme.b"), "QUOTA_EXCEEDED")
    await admin.rotate_key("acme.a")
    await expect_refusal(walk, admin.rotate_key("acme.a"), "QUOTA_EXCEEDED")
    await admin.update_tenant("acme", max_keys=2)
    await admin.create_key("acme.b")
    assert [(each.keys, each.versions) async for each in admin.list_tenants()] == [(2, 3)]
    await admin.delete_tenant("acme")
    await expect_refusal(walk, admin.get_tenant("acme"), "TENANT_NOT_FOUND")
    await admin.create_tenant("acme")
    assert (await admin.get_tenant("acme")).keys == 2


@story
async def a_rotation_waits_for_its_lead_time(walk):
    walk.forgotten.add("issuer")
    await walk.admin.create_key("issuer", algorithm="ED25519", lead_time=timedelta(hours=1))
    await walk.admin.begin_rotation("issuer")
    await asyncio.sleep(5)
    await walk.skip_to(walk.now_ms + 3_590_000)
    await expect_refusal(walk, walk.admin.rotate_key("issuer"), "ACTIVATION_TOO_EARLY")
    assert (await walk.admin.sign("issuer", DATA)).version == 1
    await asyncio.sleep(15)
    assert (await walk.admin.sign("issuer", DATA)).version == 2


@story
async def a_mount_goes_with_its_keys(walk):
    def call(*arguments, **body):
        return walk.vault(walk.operator, *arguments, **body)

    await call("sys/mounts/shop", type="transit")
    await call("sys/mounts/shop/tune", description="orders")
    assert (await call("sys/mounts/shop/tune", "GET"))["description"] == "orders"
    assert "shop/" in await call("sys/mounts", "GET")
    await call("shop/keys/derived", type="ed25519", derived=True)
    made = await call("shop/sign/derived", input=encoded(DATA), context=encoded(b"tenant"))
    Ed25519PublicKey.from_public_bytes(b64decode(made["public_key"])).verify(split(made["signature"])[1], DATA)
    found = await call("shop/keys/derived", "GET", context=encoded(b"tenant"))
    assert found["keys"]["1"]["public_key"] == made["public_key"]
    await call("shop/keys/ca", type="ecdsa-p256")
    assert x509.load_pem_x509_csr((await call("shop/keys/ca/csr"))["csr"].encode()).is_signature_valid
    assert (await call("shop/hash", input=encoded(DATA)))["sum"] == hashlib.sha256(DATA).hexdigest()
    assert len(b64decode((await call("shop/random/9"))["random_bytes"])) == 9
    assert "update" in (await call("sys/capabilities-self", paths=["shop/sign/ca"]))["shop/sign/ca"]
    await call("sys/mounts/shop", "DELETE")
    await expect_refusal(walk, walk.admin.sign("shop:ca", DATA), "KEY_NOT_FOUND")
    await expect_refusal(walk, call("shop/keys/ca", "GET"), "no code")


@story
async def a_key_moves_in_once(walk):
    walk.forgotten.add("moved")
    backup = make_backup()
    imports = [await walk.admin.import_vault_backup("moved", backup) for _ in range(2)]
    assert [each.already_imported for each in imports] == [False, True]
    made = await walk.vault(walk.operator, "transit/encrypt/moved", plaintext=encoded(DATA))
    assert (await walk.vault(walk.operator, "transit/decrypt/moved", **made))["plaintext"] == encoded(DATA)


@story
async def a_key_is_imported_and_exported_in_wrapped_form(walk):
    def call(*arguments, **body):
        return walk.vault(walk.operator, *arguments, **body)

    walk.forgotten |= {"brought", "copied", "other"}
    pem = (await call("transit/wrapping_key", "GET"))["public_key"]
    secrets = [walk.rng.randbytes(32) for _ in range(2)]
    public = load_pem_public_key(pem.encode())
    kek = walk.rng.randbytes(32)
    wrapped_kek = public.encrypt(kek, OAEP(MGF1(SHA256()), SHA256(), None))
    first, second = (encoded(wrapped_kek + aes_key_wrap_with_padding(kek, secret)) for secret in secrets)
    await call("transit/keys/brought/import", ciphertext=first, type="aes256-gcm96", exportable=True)
    await call("transit/keys/brought/import_version", ciphertext=second)
    await call("transit/keys/other/import", public_key=pem, type="rsa-4096")
    exported = (await call("transit/byok-export/other/brought/2", "GET"))["keys"]["2"]
    await call("transit/keys/copied/import", ciphertext=exported, type="aes256-gcm96", exportable=True)
    assert (await walk.admin.export_version("brought", 1)).material == secrets[0]
    assert (await walk.admin.export_version("copied", 1)).material == secrets[1]


@story
async def a_destroyed_version_comes_back_from_a_backup(walk):
    walk.forgotten.add("lost")
    await walk.admin.create_key("lost")
    made = await walk.admin.encrypt("lost", DATA)
    file = io.BytesIO()
    await walk.admin.save_backup(file.write, passphrase=PASSPHRASE, argon2_memory_kib=8_192)
    await walk.admin.rotate_key("lost")
    await walk.admin.destroy_version("lost", 1, grace=timedelta())
    await asyncio.sleep(ERASING_MS / 1000)
    await walk.admin.recover_versions(file, "node-1", ["lost"], passphrase=PASSPHRASE, replace_destroyed=True)
    await expect_refusal(walk, walk.admin.decrypt("lost", made), "VERSION_DISABLED")
    await walk.admin.enable_version("lost", 1)
    assert (await walk.admin.decrypt("lost", made)).plaintext == DATA


@story
async def an_object_authenticates(walk):
    def call(operation, **payload):
        return walk.kmip(walk.operator, operation, key, **payload)

    key = None
    secret = walk.rng.randbytes(32)
    content = {"key_block": key_block(secret, algorithm=Algorithm.HMAC_SHA256, bits=256)}
    attributes = {"activation_date": Date(1), "cryptographic_usage_mask": EVERY_USE}
    hashed = await call(Operation.HASH, cryptographic_parameters={"hashing_algorithm": Hashing.SHA_256}, data=DATA)
    assert read(hashed, Tag.DATA) == hashlib.sha256(DATA).digest()
    made = await call(Operation.REGISTER, **registration(ObjectType.SYMMETRIC_KEY, content, **attributes))
    key = Key(name=read(made, Tag.UNIQUE_IDENTIFIER))
    mac = hmac.digest(secret, DATA, "sha256")
    walk.forgotten.add(key.name)
    assert (
        read(await call(Operation.MAC, data=DATA), Tag.MAC_DATA)
        == (await walk.admin.mac(key.name, DATA)).mac
        == mac
    )
    checks = [await call(Operation.MAC_VERIFY, data=data, mac_data=mac) for data in (DATA, b"altered")]
    assert [read(each, Tag.VALIDITY_INDICATOR) for each in checks] == [1, 2]
    digest = await call(Operation.GET_ATTRIBUTES, attribute_name="Digest")
    assert read(digest, Tag.DIGEST_VALUE) == hashlib.sha256(secret).digest()


@story
async def the_audit_log_has_a_call(walk):
    before = (await walk.admin.audit_heads()).calls.length
    await walk.admin.random_bytes(1)
    found = walk.admin.query_audit(AuditChain.CALLS, method="*/RandomBytes", after=before)
    assert [each.principal async for each in found] == [walk.operator.principal]
    await walk.admin.anchor_audit("node-1")
    assert (await walk.admin.list_anchors())[0]
    assert all(each.intact for each in await walk.admin.verify_audit())


@story
async def a_grant_never_exceeds_its_grantor(walk):
    """And a deny reads its pattern widely."""

    async def is_allowed(principal, name):
        return (await admin.explain_policy(principal, "crypto.encrypt", name)).allowed

    def grant(action):
        return grantor.sdk.create_grant("heir", actions=[action], keys=["x.prod"], ttl=timedelta(minutes=1))

    admin = walk.admin
    grantor = walk.frontends.issue(Identity("operator", "mixed-grantor"))
    await admin.create_policy("story", [Rule(("grants.create", "crypto.encrypt"), keys=("*",))])
    await admin.create_role("story", principals=[grantor.principal], policies=["story"])
    await expect_refusal(walk, grant("crypto.decrypt"), "PERMISSION_DENIED")
    made = await grant("crypto.encrypt")
    assert await is_allowed("heir", "x.prod")
    await admin.update_policy(
        "story", [Rule(("crypto.*",), keys=("*",)), Rule(("crypto.*",), ("*.prod",), allow=False)]
    )
    assert not await is_allowed("heir", "x.prod")
    assert [await is_allowed(grantor.principal, name) for name in ("team:x.prod", "team:x")] == [False, True]
    await admin.revoke_grant(made.name)
    await admin.delete_role("story")
    await admin.delete_policy("story")


@story
async def a_usage_mask_holds_in_every_api(walk):
    given = template(
        cryptographic_algorithm=Algorithm.AES,
        cryptographic_length=256,
        activation_date=Date(1),
        cryptographic_usage_mask=Usage.DECRYPT,
    )
    made = await walk.kmip(
        walk.operator, Operation.CREATE, object_type=ObjectType.SYMMETRIC_KEY, template_attribute=given
    )
    key = Key(name=read(made, Tag.UNIQUE_IDENTIFIER))
    walk.forgotten.add(key.name)
    for call in (
        walk.admin.encrypt(key.name, DATA),
        walk.vault(walk.operator, key.path("encrypt"), plaintext=encoded(DATA)),
        walk.kmip(walk.operator, Operation.ENCRYPT, key, data=DATA),
    ):
        await expect_refusal(walk, call, {"ALGORITHM_UNSUITABLE", "PERMISSION_DENIED"})
