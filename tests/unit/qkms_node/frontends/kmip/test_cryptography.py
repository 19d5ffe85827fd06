"""Encrypt, Decrypt, Sign, MAC and Hash agree with another implementation, and give no caller more than it may."""

import hashlib
import hmac

import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from one_node.local_node import BOB
from protocols.kmip_node import kmip_node
from protocols.kmip_requests import Number, Session, key_block, read
from protocols.vault_backups import make_backup
from qkms.crypto import labels
from qkms_client import Rule
from qkms_node.frontends.kmip.enumerations import (
    Algorithm,
    Hashing,
    KeyFormat,
    Mode,
    ObjectType,
    Operation,
    Padding,
    Reason,
    SignatureAlgorithm,
)
from qkms_node.frontends.kmip.tags import Tag
from qkms_node.frontends.kmip.ttlv import Item, Type
from qkms_node.keys.hierarchy.version import CHECK_KEY_INPUT
from qkms_node.keys.schemes.data import context_hash
from qkms_node.ledger.kmip.records import Usage

pytestmark = [pytest.mark.node, pytest.mark.slow]

KEY = bytes(range(32))
IV = bytes(range(100, 116))
DATA = b"sixteen bytes ok"
CBC = {"block_cipher_mode": Mode.CBC, "padding_method": Padding.PKCS5}
GCM = {"block_cipher_mode": Mode.GCM}
ECB = {"block_cipher_mode": Mode.ECB}
HMAC = {"cryptographic_algorithm": Algorithm.HMAC_SHA256}
RSA = rsa.generate_private_key(65537, 2048)
VALID = 1
INVALID = 2


@pytest.fixture
async def client(tmp_path):
    async with kmip_node(tmp_path) as kmip:
        yield Session(kmip)


async def allow(client, *actions):
    """Returns a client with only these permissions."""
    await client.kmip.sdk.create_policy("bob", [Rule(actions, keys=("*",))])
    await client.kmip.sdk.create_role("bob", principals=[BOB.uri], policies=["bob"])
    return client.but(caller=BOB)


async def add_pair(client):
    private = RSA.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())
    public = RSA.public_key().public_bytes(Encoding.DER, PublicFormat.PKCS1)
    return (
        await client.add_key(key_block(private, KeyFormat.PKCS_8), ObjectType.PRIVATE_KEY, extractable=False),
        await client.add_key(key_block(public, KeyFormat.PKCS_1), ObjectType.PUBLIC_KEY),
    )


def encrypt_cbc(key, iv):
    return Cipher(algorithms.AES(key), modes.CBC(iv)).encryptor().update(DATA + b"\x10" * 16)


async def test_aes_of_every_size_in_every_version(client):
    for size, version in ((16, (1, 2)), (24, (1, 4)), (32, (2, 1))):
        uid = await client.add_key(key_block(KEY[:size]), extractable=False)
        sender = client.but(version=version)
        for given in (None, IV):
            made = await sender.call(
                Operation.ENCRYPT, uid, cryptographic_parameters=CBC, data=DATA, iv_counter_nonce=given
            )
            iv = read(made, Tag.IV_COUNTER_NONCE)
            assert bool(iv) != bool(given)
            assert read(made, Tag.DATA) == encrypt_cbc(KEY[:size], iv or given)
            back = await sender.call(
                Operation.DECRYPT,
                uid,
                cryptographic_parameters=CBC,
                data=read(made, Tag.DATA),
                iv_counter_nonce=iv or given,
            )
            assert read(back, Tag.DATA) == DATA
        made = await sender.call(Operation.ENCRYPT, uid, data=DATA)
        tag = read(made, Tag.AUTHENTICATED_ENCRYPTION_TAG)
        assert bool(tag) == (version >= (1, 4))
        whole = read(made, Tag.DATA) + (tag or b"")
        assert AESGCM(KEY[:size]).decrypt(read(made, Tag.IV_COUNTER_NONCE), whole, None) == DATA
        assert read(await sender.kmip.call(Operation.DECRYPT, *made.members(), version=version), Tag.DATA) == DATA


async def test_gcm_honours_lengths_and_additional_data(client):
    uid = await client.add_key(key_block(KEY))
    asked = {"cryptographic_parameters": GCM | {"tag_length": 12, "iv_length": 128}}
    asked["authenticated_encryption_additional_data"] = b"header"
    made = await client.call(Operation.ENCRYPT, uid, data=DATA, **asked)
    data, iv, tag = (read(made, one) for one in (Tag.DATA, Tag.IV_COUNTER_NONCE, Tag.AUTHENTICATED_ENCRYPTION_TAG))
    assert (len(iv), data + tag) == (16, AESGCM(KEY).encrypt(iv, DATA, b"header")[:-4])
    asked |= {"data": data, "iv_counter_nonce": iv, "authenticated_encryption_tag": tag}
    assert read(await client.call(Operation.DECRYPT, uid, **asked), Tag.DATA) == DATA
    for wrong in ({"cryptographic_parameters": GCM}, {"authenticated_encryption_additional_data": None}):
        assert (await client.fail(Operation.DECRYPT, uid, **asked | wrong))[0] is Reason.CRYPTOGRAPHIC_FAILURE


async def test_the_parameters_of_the_object_apply_unless_the_request_has_its_own(client):
    uid = await client.add_key(key_block(KEY), cryptographic_parameters=CBC | {"hashing_algorithm": Hashing.SHA_1})
    sender = await allow(client, "crypto.encrypt")
    made = await sender.call(Operation.ENCRYPT, uid, data=DATA)
    assert read(made, Tag.DATA) == encrypt_cbc(KEY, read(made, Tag.IV_COUNTER_NONCE))
    assert (await client.fail(Operation.DECRYPT, uid, data=read(made, Tag.DATA)))[0] is Reason.INVALID_MESSAGE
    made = await sender.call(Operation.ENCRYPT, uid, cryptographic_parameters=GCM, data=DATA)
    assert read(made, Tag.AUTHENTICATED_ENCRYPTION_TAG)


async def test_ciphertexts_of_earlier_releases_decrypt_with_the_parameters_that_those_ignored(client):
    await client.kmip.sdk.create_key("kmip-old", exportable=True, labels={"kmip": "object", "kmip-activated": "1"})
    for uid in ("kmip-old", await client.add_key(key_block(KEY))):
        whole = AESGCM(await client.get(uid)).encrypt(IV, DATA, None)
        asked = {"data": whole[:-16], "iv_counter_nonce": IV, "authenticated_encryption_tag": whole[-16:]}
        asked["cryptographic_parameters"] = GCM | {"tag_length": 12, "padding_method": Padding.PKCS5}
        if uid == "kmip-old":
            assert read(await client.call(Operation.DECRYPT, uid, **asked), Tag.DATA) == DATA
        else:
            assert (await client.fail(Operation.DECRYPT, uid, **asked))[0] is Reason.CRYPTOGRAPHIC_FAILURE


@pytest.mark.parametrize("version", [(1, 2), (1, 4), (2, 0)])
async def test_objects_of_earlier_releases_encrypt_as_they_did(client, version):
    """Their clients read IV and tag from the response, and earlier nodes take the tag only in its field."""
    await client.kmip.sdk.create_key("kmip-old", exportable=True, labels={"kmip": "object", "kmip-activated": "1"})
    cipher = AESGCM(await client.get("kmip-old"))
    sender = client.but(version=version)
    for given, parameters in ((None, None), (IV, GCM), (IV, GCM | {"padding_method": Padding.PKCS5})):
        made = await sender.call(
            Operation.ENCRYPT, "kmip-old", cryptographic_parameters=parameters, data=DATA, iv_counter_nonce=given
        )
        _, data, iv, tag = (one.value for one in made.members())
        assert (iv, len(tag), cipher.decrypt(iv, data + tag, None)) == (given or iv, 16, DATA)


async def test_gcm_returns_the_iv_of_the_request(client):
    """As earlier releases did: a client that stores the response would otherwise lose its data."""
    made = await client.call(
        Operation.ENCRYPT, await client.add_key(key_block(KEY)), data=DATA, iv_counter_nonce=IV
    )
    assert read(await client.kmip.call(Operation.DECRYPT, *made.members()), Tag.DATA) == DATA


async def test_gcm_accepts_no_tag_below_12_bytes(client):
    uid = await client.add_key(key_block(KEY))
    whole = AESGCM(KEY).encrypt(IV, DATA, None)
    for size in (-4, 0, 4, 11):
        data = whole[: len(DATA)]
        tag = whole[len(DATA) :][:size]
        for form in ({"data": data + tag}, {"data": data, "authenticated_encryption_tag": tag}):
            asked = {"cryptographic_parameters": GCM | {"tag_length": size}, "iv_counter_nonce": IV, **form}
            assert (await client.fail(Operation.DECRYPT, uid, **asked))[1].startswith("tag length: ")


async def test_no_field_is_dropped(client):
    uid = await client.add_key(key_block(KEY))
    for field, parameters, others in (
        ("Block Cipher Mode", {"block_cipher_mode": Mode.XTS}, {}),
        ("Block Cipher Mode", CBC, {"authenticated_encryption_additional_data": b"x"}),
        ("Cryptographic Algorithm", {"cryptographic_algorithm": Algorithm.TRIPLE_DES}, {}),
        ("Padding Method", CBC | {"padding_method": Padding.ZEROS}, {}),
        ("Fixed Field Length", GCM | {"fixed_field_length": 32}, {}),
        ("Tag Length", CBC | {"tag_length": 16}, {}),
        ("Tag Length", GCM | {"tag_length": "16"}, {}),
        ("Hashing Algorithm", CBC | {"hashing_algorithm": Hashing.SHA_256}, {}),
        ("Counter Length", GCM | {"counter_length": 64}, {}),
        ("Random IV", ECB | {"random_iv": True}, {}),
        ("IV Length", GCM | {"iv_length": 96}, {"iv_counter_nonce": IV}),
        ("IV length", GCM | {"iv_length": -8}, {}),
        ("IV", ECB, {"iv_counter_nonce": IV}),
        ("IV/Counter/Nonce", CBC | {"random_iv": False}, {}),
        ("Init Indicator", CBC, {"init_indicator": True}),
        ("Correlation Value", CBC, {"correlation_value": b"1"}),
    ):
        _, message = await client.fail(
            Operation.ENCRYPT, uid, cryptographic_parameters=parameters, data=DATA, **others
        )
        assert message.startswith(f"{field}: ")
    for operation, parameters in ((Operation.ENCRYPT, GCM), (Operation.MAC, HMAC)):
        _, message = await client.fail(operation, uid, cryptographic_parameters=parameters, data=[DATA, IV])
        assert message.startswith("Data: is repeated")


async def test_a_caller_that_may_only_encrypt_chooses_no_block(client):
    uid = await client.add_key(key_block(KEY))
    sender = await allow(client, "crypto.encrypt")
    padded_wrap = {"block_cipher_mode": Mode.AES_KEY_WRAP_PADDING}
    for parameters in (GCM, CBC, padded_wrap):
        await sender.call(Operation.ENCRYPT, uid, cryptographic_parameters=parameters, data=DATA)
    for parameters, data, iv in (
        (GCM, DATA, IV),
        (CBC, DATA, IV),
        (ECB, DATA, None),
        (padded_wrap, DATA[:8], None),
    ):
        asked = {"cryptographic_parameters": parameters, "data": data, "iv_counter_nonce": iv}
        await client.call(Operation.ENCRYPT, uid, **asked)
        assert "may not crypto.decrypt" in (await sender.fail(Operation.ENCRYPT, uid, **asked))[1]
    outcomes = {
        await sender.fail(Operation.DECRYPT, uid, cryptographic_parameters=CBC, data=data, iv_counter_nonce=IV)
        for data in (encrypt_cbc(KEY, IV), bytes(32))
    }
    assert [reason for reason, _ in outcomes] == [Reason.PERMISSION_DENIED]


@pytest.mark.parametrize("allowed", ["crypto.*", "keys.export"])
async def test_raw_modes_can_be_denied_by_themselves(client, allowed):
    uid = await client.add_key(key_block(KEY))
    bob = await allow(client, allowed)
    asked = [
        {"cryptographic_parameters": CBC, "data": encrypt_cbc(KEY, IV), "iv_counter_nonce": IV},
        {"cryptographic_parameters": ECB, "data": DATA},
    ]
    actions = {Operation.ENCRYPT: "crypto.encrypt_raw", Operation.DECRYPT: "crypto.decrypt_raw"}
    for denied, action in actions.items():
        await client.kmip.sdk.update_policy("bob", [Rule((allowed,), keys=("*",)), Rule((action,), allow=False)])
        [other] = actions.keys() - {denied}
        for fields in asked:
            assert f"may not {action}" in (await bob.fail(denied, uid, **fields))[1]
            await bob.call(other, uid, **fields)
        await bob.call(Operation.ENCRYPT, uid, cryptographic_parameters=GCM, data=DATA)


async def test_permission_to_export_suffices_only_for_keys_that_it_reveals(client):
    sender = await allow(client, "keys.export")
    await sender.call(Operation.ENCRYPT, await client.add_key(key_block(KEY)), data=DATA)
    for hidden in ({"sensitive": True}, {"extractable": False}):
        uid = await client.add_key(key_block(KEY), **hidden)
        await client.call(Operation.ENCRYPT, uid, data=DATA)
        assert "may not crypto.encrypt" in (await sender.fail(Operation.ENCRYPT, uid, data=DATA))[1]


async def test_keys_of_other_protocols_and_kinds_are_not_used_directly(client):
    await client.kmip.sdk.create_key("locked")
    await client.kmip.sdk.create_key("chacha", algorithm="CHACHA20_POLY1305", exportable=True)
    await client.kmip.sdk.create_key("open", exportable=True)
    assert (await client.fail(Operation.GET, "chacha"))[0] is Reason.ILLEGAL_OPERATION
    opaque = await client.add_key(key_block(KEY, KeyFormat.OPAQUE, Algorithm.AES, 256))
    hmac_key = await client.add_key(key_block(KEY, algorithm=Algorithm.HMAC_SHA256))
    assert (await client.fail(Operation.ENCRYPT, "locked", data=DATA))[0] is Reason.NOT_EXTRACTABLE
    for uid in ("chacha", opaque, hmac_key):
        assert (await client.fail(Operation.ENCRYPT, uid, data=DATA))[0] is Reason.ILLEGAL_OPERATION
    assert (await client.fail(Operation.MAC, "open", cryptographic_parameters=HMAC, data=DATA))[
        0
    ] is Reason.ILLEGAL_OPERATION


async def test_a_version_in_the_format_of_vault_is_not_used_directly(client):
    await client.kmip.sdk.import_vault_backup("moved", make_backup(), exportable=True)
    _, message = await client.fail(Operation.DECRYPT, "moved", cryptographic_parameters=ECB, data=DATA)
    assert "in Vault's format" in message


async def test_masks_and_limits_apply(client):
    sender = client.but(version=(2, 0))
    uid = await client.add_key(key_block(KEY), cryptographic_usage_mask=Usage.WRAP_KEY)
    for operation, parameters in ((Operation.ENCRYPT, ECB), (Operation.DECRYPT, ECB), (Operation.MAC, HMAC)):
        reason, _ = await sender.fail(operation, uid, cryptographic_parameters=parameters, data=DATA)
        assert reason is Reason.INCOMPATIBLE_CRYPTOGRAPHIC_USAGE_MASK
    limits = {"usage_limits_total": Item(0, Type.LONG, 20), "usage_limits_unit": Number(1)}
    uid = await client.add_key(key_block(KEY), usage_limits=limits)
    await sender.call(Operation.ENCRYPT, uid, data=DATA)
    assert (await sender.fail(Operation.ENCRYPT, uid, data=DATA))[0] is Reason.USAGE_LIMIT_EXCEEDED


async def test_hmac(client):
    for algorithm, size, name in (
        (Algorithm.HMAC_SHA256, 20, "sha256"),
        (Algorithm.HMAC_SHA1, 20, "sha1"),
        (Algorithm.AES, 16, "sha256"),
    ):
        uid = await client.add_key(key_block(KEY[:size], algorithm=algorithm))
        asked = {"cryptographic_parameters": HMAC if algorithm is Algorithm.AES else None, "data": DATA}
        mac = read(await client.call(Operation.MAC, uid, **asked), Tag.MAC_DATA)
        assert mac == hmac.digest(KEY[:size], DATA, name)
        for given, expected in ((mac, VALID), (mac[:-1], INVALID)):
            verified = await client.call(Operation.MAC_VERIFY, uid, mac_data=given, **asked)
            assert read(verified, Tag.VALIDITY_INDICATOR) == expected
        other = {"cryptographic_algorithm": Algorithm.HMAC_SHA512} if algorithm is not Algorithm.AES else None
        assert (await client.fail(Operation.MAC, uid, cryptographic_parameters=other, data=DATA))[
            0
        ] is Reason.INVALID_FIELD


async def test_a_mac_reveals_no_derived_key(client):
    uid = await client.add_key(key_block(KEY), cryptographic_parameters=HMAC)
    derived = (await client.kmip.sdk.derive_key(uid, context={"for": "x"}, length=64)).key
    info = labels.lp(labels.DERIVED_KEY, "AES_256_GCM", uid, 1, context_hash({"for": "x"}), 64)
    blocks = info + b"\1", derived[:32] + info + b"\2"
    assert b"".join(hmac.digest(KEY, block, "sha256") for block in blocks) == derived
    for data in (*blocks, CHECK_KEY_INPUT):
        assert "is reserved" in (await client.fail(Operation.MAC, uid, data=data))[1]


async def test_rsa(client):
    private, public = await add_pair(client)
    oaep = {"padding_method": Padding.OAEP, "hashing_algorithm": Hashing.SHA_384, "p_source": b"label"}
    oaep["mask_generator_hashing_algorithm"] = Hashing.SHA_1
    theirs = padding.OAEP(padding.MGF1(hashes.SHA1()), hashes.SHA384(), b"label")  # noqa: S303
    made = read(await client.call(Operation.ENCRYPT, public, cryptographic_parameters=oaep, data=DATA), Tag.DATA)
    assert RSA.decrypt(made, theirs) == DATA
    assert (
        read(await client.call(Operation.DECRYPT, private, cryptographic_parameters=oaep, data=made), Tag.DATA)
        == DATA
    )
    assert (await client.fail(Operation.DECRYPT, private, data=made))[0] is Reason.CRYPTOGRAPHIC_FAILURE
    assert (await client.fail(Operation.DECRYPT, public, data=made))[0] is Reason.ILLEGAL_OPERATION
    old = {"padding_method": Padding.PKCS1_V1_5}
    assert (
        "must be OAEP"
        in (await client.fail(Operation.DECRYPT, private, cryptographic_parameters=old, data=made))[1]
    )

    named = {"digital_signature_algorithm": SignatureAlgorithm.SHA384_WITH_RSA_ENCRYPTION}
    pss = {"padding_method": Padding.PSS, "hashing_algorithm": Hashing.SHA_384, "salt_length": 7}
    for parameters, theirs in ((named, padding.PKCS1v15()), (pss, padding.PSS(padding.MGF1(hashes.SHA384()), 7))):
        digest = hashlib.sha384(DATA).digest()
        signed = await client.call(
            Operation.SIGN, private, cryptographic_parameters=parameters, digested_data=digest
        )
        signature = read(signed, Tag.SIGNATURE_DATA)
        RSA.public_key().verify(signature, DATA, theirs, hashes.SHA384())
        for uid, data, expected in ((public, DATA, VALID), (private, DATA, VALID), (public, b"other", INVALID)):
            verified = await client.call(
                Operation.SIGNATURE_VERIFY,
                uid,
                cryptographic_parameters=parameters,
                data=data,
                signature_data=signature,
            )
            assert read(verified, Tag.VALIDITY_INDICATOR) == expected
    for wrong in (
        named | {"padding_method": Padding.PSS},
        named | {"salt_length": 7},
        pss | {"salt_length": -1},
        pss | {"salt_length": 500},
        pss | {"mask_generator_hashing_algorithm": Hashing.SHA_1},
    ):
        assert (await client.fail(Operation.SIGN, private, cryptographic_parameters=wrong, data=DATA))[
            0
        ] is Reason.INVALID_FIELD


async def test_hash_and_random_bytes(client):
    hashed = await client.call(
        Operation.HASH, cryptographic_parameters={"hashing_algorithm": Hashing.SHA3_256}, data=DATA
    )
    assert read(hashed, Tag.DATA) == hashlib.sha3_256(DATA).digest()
    assert len(read(await client.call(Operation.RNG_RETRIEVE, data_length=33), Tag.DATA)) == 33
    for length in (-1, 2**31 - 1):
        assert (await client.fail(Operation.RNG_RETRIEVE, data_length=length))[0] is Reason.INVALID_FIELD
