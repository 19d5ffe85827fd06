"""Register and Get in every format, wrapped and in clear, and key pairs."""

import time

import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from cryptography.hazmat.primitives.keywrap import aes_key_unwrap, aes_key_unwrap_with_padding, aes_key_wrap
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
    load_der_private_key,
)

from ledgers.ledger_world import request as build_request
from one_node.local_node import BOB
from protocols.kmip_node import kmip_node
from protocols.kmip_requests import (
    Date,
    Number,
    Session,
    build,
    fields,
    find,
    key_block,
    listed,
    read,
    registration,
    template,
)
from qkms_client import HistoryCause, Rule
from qkms_node.errors import QkmsError
from qkms_node.frontends.kmip.enumerations import (
    Algorithm,
    KeyFormat,
    LinkType,
    Mode,
    ObjectType,
    Operation,
    Reason,
)
from qkms_node.frontends.kmip.names import CONTINUE, State
from qkms_node.frontends.kmip.tags import Tag
from qkms_node.frontends.kmip.ttlv import Item, Type, decode, structure
from qkms_node.ledger.commands import StartHistory
from qkms_node.ledger.kmip.records import Usage
from qkms_node.service.keys.key_imports import KeyImports

pytestmark = [pytest.mark.node, pytest.mark.slow]

KEY, KEK = bytes(range(32)), bytes(range(50, 82))
RSA = rsa.generate_private_key(65537, 2048)
PKCS8 = RSA.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())
PKCS1 = RSA.private_bytes(Encoding.DER, PrivateFormat.TraditionalOpenSSL, NoEncryption())
SPKI = RSA.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
PUBLIC_PKCS1 = RSA.public_key().public_bytes(Encoding.DER, PublicFormat.PKCS1)
SYMMETRIC = ObjectType.SYMMETRIC_KEY
PRIVATE = ObjectType.PRIVATE_KEY
PUBLIC = ObjectType.PUBLIC_KEY
NO_ENCODING = Number(1)


@pytest.fixture
async def client(tmp_path):
    async with kmip_node(tmp_path) as kmip:
        yield Session(kmip)


def wrapped_by(uid, mode=None, **others):
    information = {"unique_identifier": uid, "cryptographic_parameters": mode and {"block_cipher_mode": mode}}
    return {"wrapping_method": Number(1), "encryption_key_information": information, **others}


async def test_get_returns_what_was_registered(client):
    transparent = key_block({"key": KEY[:24]}, KeyFormat.TRANSPARENT_SYMMETRIC_KEY, Algorithm.AES, 192)
    for kind, content, algorithm in (
        (SYMMETRIC, {"key_block": key_block(KEY[:16], algorithm=Algorithm.AES, bits=128)}, "AES_128_GCM"),
        (SYMMETRIC, {"key_block": transparent}, "AES_192_GCM"),
        (SYMMETRIC, {"key_block": key_block(KEY[:20], algorithm=Algorithm.HMAC_SHA256, bits=160)}, "HMAC_SHA256"),
        (SYMMETRIC, {"key_block": key_block(KEY, algorithm=Algorithm.HMAC_SHA384, bits=256)}, "SECRET_DATA"),
        (SYMMETRIC, {"key_block": key_block(KEY[:24], algorithm=Algorithm.TRIPLE_DES, bits=168)}, "SECRET_DATA"),
        (SYMMETRIC, {"key_block": key_block(KEY + KEK, algorithm=Algorithm.AES, bits=512)}, "SECRET_DATA"),
        (ObjectType.SECRET_DATA, {"secret_data_type": Number(1), "key_block": key_block(b"\0\0")}, "SECRET_DATA"),
        (ObjectType.OPAQUE_OBJECT, {"opaque_data_type": Number(2**31), "opaque_data_value": b"x"}, "SECRET_DATA"),
        (PRIVATE, {"key_block": key_block(PKCS1, KeyFormat.PKCS_1, Algorithm.RSA, 2048)}, "RSA_2048"),
        (PUBLIC, {"key_block": key_block(SPKI, KeyFormat.X_509, Algorithm.RSA, 2048)}, "SECRET_DATA"),
    ):
        uid = await client.register(kind, content)
        assert (await client.call(Operation.GET, uid)).members()[-1] == build(Tag[kind.name], content)
        assert (await client.kmip.sdk.get_key(uid)).algorithm == algorithm


async def test_get_converts_formats(client):
    aes = await client.add_key(key_block(KEY))
    private = await client.add_key(key_block(PKCS8, KeyFormat.PKCS_8), PRIVATE)
    public = await client.add_key(key_block(PUBLIC_PKCS1, KeyFormat.PKCS_1), PUBLIC)
    assert await client.get(private, key_format_type=KeyFormat.PKCS_1) == PKCS1
    assert await client.get(public, key_format_type=KeyFormat.X_509) == SPKI
    assert (
        read(await client.call(Operation.GET, aes, key_format_type=KeyFormat.TRANSPARENT_SYMMETRIC_KEY), Tag.KEY)
        == KEY
    )
    for uid, wrong in ((aes, KeyFormat.PKCS_1), (private, KeyFormat.RAW), (public, KeyFormat.PKCS_8)):
        assert (await client.fail(Operation.GET, uid, key_format_type=wrong))[
            0
        ] is Reason.KEY_FORMAT_TYPE_NOT_SUPPORTED


async def test_a_wrong_key_block_creates_nothing(client):
    for field, kind, block in (
        ("Cryptographic Length", SYMMETRIC, key_block(KEY, bits=128)),
        ("Cryptographic Length", PUBLIC, key_block(SPKI, KeyFormat.X_509, bits=4096)),
        ("Cryptographic Algorithm", PUBLIC, key_block(SPKI, KeyFormat.X_509, Algorithm.EC)),
        ("Cryptographic Algorithm", SYMMETRIC, key_block(KEY, algorithm=Algorithm.RSA)),
        ("Key Material", SYMMETRIC, key_block(KEY[:20])),
        ("Key Material", SYMMETRIC, key_block({"key": KEY})),
        ("Key Material", PUBLIC, key_block(SPKI, KeyFormat.PKCS_1)),
        ("Key Material", PRIVATE, key_block(PKCS1[:-1], KeyFormat.PKCS_1)),
        ("Key Material", PRIVATE, key_block(bytes(70_000), KeyFormat.PKCS_1)),
        ("Key Format Type", PRIVATE, key_block(PKCS8)),
        ("Salt", SYMMETRIC, key_block(KEY, salt=b"salt")),
        ("Key Value", SYMMETRIC, {"key_format_type": KeyFormat.RAW}),
    ):
        _, message = await client.fail(Operation.REGISTER, **registration(kind, {"key_block": block}))
        assert message.startswith(f"{field}: ")
    for block in (key_block(bytes(32)), key_block(PKCS1[:-1] + bytes([PKCS1[-1] ^ 1]), KeyFormat.PKCS_1)):
        kind = SYMMETRIC if block["key_format_type"] is KeyFormat.RAW else PRIVATE
        assert (await client.fail(Operation.REGISTER, **registration(kind, {"key_block": block})))[
            0
        ] is Reason.INVALID_FIELD
    assert await client.locate() == []


async def test_wrapped_get(client):
    kek = await client.add_key(key_block(KEK))
    uid = await client.add_key(key_block(KEY), sensitive=True, name="disk")
    assert (await client.fail(Operation.GET, uid))[0] is Reason.SENSITIVE
    bare = wrapped_by(kek, Mode.NIST_KEY_WRAP, encoding_option=NO_ENCODING)
    got = await client.call(Operation.GET, uid, key_wrapping_specification=bare)
    assert read(got, Tag.KEY_MATERIAL) == aes_key_wrap(KEK, KEY)
    assert find(got, Tag.KEY_WRAPPING_DATA) == build(Tag.KEY_WRAPPING_DATA, bare)

    got = await client.call(Operation.GET, uid, key_wrapping_specification=wrapped_by(kek, attribute_name="Name"))
    value = {"key_material": KEY, "attribute": listed(name="disk")}
    assert decode(aes_key_unwrap(KEK, read(got, Tag.KEY_VALUE))) == build(Tag.KEY_VALUE, value)

    secret = await client.register(
        ObjectType.SECRET_DATA, {"secret_data_type": Number(1), "key_block": key_block(b"odd")}
    )
    assert (
        "use key wrap with padding"
        in (await client.fail(Operation.GET, secret, key_wrapping_specification=bare))[1]
    )
    padded = wrapped_by(kek, Mode.AES_KEY_WRAP_PADDING, encoding_option=NO_ENCODING)
    assert aes_key_unwrap_with_padding(KEK, await client.get(secret, key_wrapping_specification=padded)) == b"odd"

    public = await client.add_key(key_block(SPKI, KeyFormat.X_509), PUBLIC)
    wrapped = await client.get(uid, key_wrapping_specification=wrapped_by(public, encoding_option=NO_ENCODING))
    assert RSA.decrypt(wrapped, padding.OAEP(padding.MGF1(hashes.SHA256()), hashes.SHA256(), None)) == KEY


async def test_wrapped_get_is_refused(client):
    kek = await client.add_key(key_block(KEK))
    uid = await client.add_key(key_block(KEY))
    locked = await client.add_key(key_block(KEY), extractable=False)
    early = await client.add_key(key_block(KEK), activation_date=None)
    for_data = await client.add_key(key_block(KEK), cryptographic_usage_mask=Usage.ENCRYPT)
    for target, specification, reason in (
        (locked, wrapped_by(kek), Reason.NOT_EXTRACTABLE),
        (uid, wrapped_by(early), Reason.WRONG_KEY_LIFECYCLE_STATE),
        (uid, wrapped_by(for_data), Reason.INCOMPATIBLE_CRYPTOGRAPHIC_USAGE_MASK),
        (uid, wrapped_by("absent"), Reason.WRAPPING_OBJECT_NOT_FOUND),
        (uid, wrapped_by(kek, Mode.CBC), Reason.INVALID_FIELD),
        (uid, wrapped_by(kek, wrapping_method=Number(2)), Reason.INVALID_FIELD),
        (uid, wrapped_by(kek, encoding_option=NO_ENCODING, attribute_name="Name"), Reason.ENCODING_OPTION_ERROR),
    ):
        sender = client.but(version=(2, 0))
        assert (await sender.fail(Operation.GET, target, key_wrapping_specification=specification))[0] is reason

    await client.kmip.sdk.create_policy("bob", [Rule(("keys.export",), keys=(uid,))])
    await client.kmip.sdk.create_role("bob", principals=[BOB.uri], policies=["bob"])
    _, message = await client.but(caller=BOB).fail(Operation.GET, uid, key_wrapping_specification=wrapped_by(kek))
    assert f"may not crypto.encrypt on keys/{kek}" in message


async def test_register_unwraps(client):
    kek = await client.add_key(key_block(KEK))
    original = await client.add_key(key_block(KEY[:24]), name="first")
    for others in ({}, {"encoding_option": NO_ENCODING}):
        got = await client.call(Operation.GET, original, key_wrapping_specification=wrapped_by(kek, **others))
        uid = await client.add_key(find(got, Tag.KEY_BLOCK))
        assert await client.get(uid) == KEY[:24]

    def attempt(wrapping_key, wrapped, **others):  # 24 wrapped bytes are as long as a key of 256 bits
        block = {
            "key_format_type": KeyFormat.RAW,
            "key_value": wrapped,
            "key_wrapping_data": wrapped_by(wrapping_key, **others),
        }
        return client.fail(Operation.REGISTER, **registration(SYMMETRIC, {"key_block": block}))

    wrapped = aes_key_wrap(KEK, KEY[:24])
    only_wraps = await client.add_key(key_block(KEK), cryptographic_usage_mask=Usage.WRAP_KEY)
    before = await client.locate()
    assert (await attempt(kek, wrapped))[0] is Reason.ENCODING_OPTION_ERROR
    assert (await attempt(kek, wrapped[::-1], encoding_option=NO_ENCODING))[0] is Reason.CRYPTOGRAPHIC_FAILURE
    assert (await attempt(only_wraps, wrapped, encoding_option=NO_ENCODING))[0] is Reason.PERMISSION_DENIED
    assert (await attempt("absent", wrapped))[0] is Reason.ITEM_NOT_FOUND
    assert await client.locate() == before


async def test_only_a_caller_that_may_decrypt_with_the_wrapping_key_unwraps(client):
    kek = await client.add_key(key_block(KEK), extractable=False)
    await client.kmip.sdk.create_policy(
        "bob", [Rule(("keys.export", "keys.import", "crypto.encrypt"), keys=("*",))]
    )
    await client.kmip.sdk.create_role("bob", principals=[BOB.uri], policies=["bob"])
    wrapped = aes_key_wrap(KEK, KEY)
    sender = client.but(caller=BOB)
    block = key_block(wrapped, key_wrapping_data=wrapped_by(kek, encoding_option=NO_ENCODING))
    for operation, values in (
        (Operation.REGISTER, registration(SYMMETRIC, {"key_block": block})),
        (
            Operation.DECRYPT,
            {"uid": kek, "cryptographic_parameters": {"block_cipher_mode": Mode.NIST_KEY_WRAP}, "data": wrapped},
        ),
    ):
        assert f"may not crypto.decrypt on keys/{kek}" in (await sender.fail(operation, **values))[1]


def pair_request(bits=2048, private="private", public="public"):
    return {
        "common_template_attribute": template(
            cryptographic_algorithm=Algorithm.RSA, cryptographic_length=bits, activation_date=Date(1)
        ),
        "private_key_template_attribute": template(name=private, cryptographic_usage_mask=Usage.SIGN),
        "public_key_template_attribute": template(name=public, cryptographic_usage_mask=Usage.VERIFY),
    }


async def test_the_keys_of_a_pair_are_linked_and_end_separately(client):
    private, public = (
        one.value for one in (await client.call(Operation.CREATE_KEY_PAIR, **pair_request())).members()
    )
    for uid, kind, other in ((private, LinkType.PUBLIC_KEY, public), (public, LinkType.PRIVATE_KEY, private)):
        assert [one.value for one in (await client.describe(uid, "Link"))["Link"]] == [kind, other]
        assert len(await client.describe(uid, "Original Creation Date", "Random Number Generator")) == 2
    key = load_der_private_key(await client.get(private), None, unsafe_skip_rsa_key_validation=True)
    assert await client.get(public) == key.public_key().public_bytes(Encoding.DER, PublicFormat.PKCS1)
    signature = read(await client.call(Operation.SIGN, private, data=b"data"), Tag.SIGNATURE_DATA)
    assert (await client.fail(Operation.ENCRYPT, public, data=b"data"))[0] is Reason.PERMISSION_DENIED
    assert (await client.fail(Operation.REKEY, private))[0] is Reason.ILLEGAL_OPERATION
    await client.call(Operation.REVOKE, private, revocation_reason={"revocation_reason_code": Number(6)})
    await client.call(Operation.DESTROY, private)
    verified = await client.call(Operation.SIGNATURE_VERIFY, public, data=b"data", signature_data=signature)
    assert read(verified, Tag.VALIDITY_INDICATOR) == 1
    assert await client.describe(public, "State") == {"State": State.ACTIVE}


async def test_a_refused_pair_leaves_no_object(client):
    taken = await client.create(name="taken")
    for request in (pair_request(1024), pair_request(private="taken"), pair_request(public="taken")):
        assert (await client.fail(Operation.CREATE_KEY_PAIR, **request))[0] is Reason.INVALID_FIELD
    assert await client.locate() == [taken]
    await client.create(name="private")


async def test_a_pair_is_refused_before_its_private_key_exists(client):
    """A client that may not destroy keys could neither undo half a pair, nor retry with the same names."""
    await client.create(name="taken")
    sdk = client.kmip.sdk
    sender = client.but(caller=BOB)
    for action, request, problem in (
        ("keys.get", pair_request(), "may not keys.get"),
        ("keys.import", pair_request(), "may not keys.import"),
        ("", pair_request(public="taken"), "has the name 'taken'"),
        ("", pair_request(public="private"), "Name: "),
    ):
        assert problem in (await sender.fail(Operation.CREATE_KEY_PAIR, **request))[1]
        assert len([key async for key in sdk.list_keys()]) == 1
        if action:
            await sdk.create_policy(
                name := action.replace(".", "-"), [Rule((action,), keys=("*",), own_keys=True)]
            )
            await sdk.create_role(name, principals=[BOB.uri], policies=[name])
    await sender.call(Operation.CREATE_KEY_PAIR, **pair_request())


async def test_half_a_pair_is_destroyed_or_named(client, monkeypatch):
    async def refuse(*_):
        raise QkmsError("QUOTA_EXCEEDED", "no room")

    await client.kmip.sdk.create_policy("bob", [Rule(("keys.get", "keys.import"), keys=("*",))])
    await client.kmip.sdk.create_role("bob", principals=[BOB.uri], policies=["bob"])
    monkeypatch.setattr(KeyImports, "import_key", refuse)
    assert "remains" not in (await client.fail(Operation.CREATE_KEY_PAIR, **pair_request()))[1]
    assert await client.locate() == []
    _, message = await client.but(caller=BOB).fail(Operation.CREATE_KEY_PAIR, **pair_request())
    [left] = await client.locate()
    assert f"no room; the private key {left} remains" in message


async def test_pairs_and_wrapping_when_versions_do_not_start_at_1(client):
    earlier = await client.add_key(key_block(KEY))
    command = StartHistory(build_request(), "node-1", HistoryCause.CONTINUED_ALONE, time.time_ns() // 1_000_000)
    await client.kmip.node.node.base.proposer.execute(command)
    kek = await client.add_key(key_block(KEK))
    assert (await client.kmip.sdk.list_versions(kek))[0].version > 1
    got = await client.call(Operation.GET, earlier, key_wrapping_specification=wrapped_by(kek))
    assert await client.get(await client.add_key(find(got, Tag.KEY_BLOCK))) == KEY
    private, public = (await client.call(Operation.CREATE_KEY_PAIR, **pair_request())).members()
    signature = read(await client.call(Operation.SIGN, private.value, data=KEY), Tag.SIGNATURE_DATA)
    verified = await client.call(Operation.SIGNATURE_VERIFY, public.value, data=KEY, signature_data=signature)
    assert read(verified, Tag.VALIDITY_INDICATOR) == 1


def mutate(item):
    """Yields the item with each of its fields left out, or replaced by a wrong value."""
    wrong = (Type.INTEGER, -1), (Type.ENUMERATION, 2**32 - 1), (Type.BYTES, b""), (Type.STRUCTURE, ())
    for at, member in enumerate(item.value if item.kind is Type.STRUCTURE else ()):
        for other in (None, *(Item(member.tag, *each) for each in wrong), *mutate(member)):
            yield structure(item.tag, [*item.value[:at], other, *item.value[at + 1 :]])


async def test_no_damaged_request_is_an_internal_error(client):
    uid = await client.add_key(key_block(KEK))
    public = await client.add_key(key_block(SPKI, KeyFormat.X_509), PUBLIC)
    wrapping = wrapped_by(uid, Mode.NIST_KEY_WRAP, encoding_option=NO_ENCODING)
    block = key_block(aes_key_wrap(KEK, KEY), algorithm=Algorithm.AES, bits=256, key_wrapping_data=wrapping)
    gcm = {"block_cipher_mode": Mode.GCM, "tag_length": 16, "iv_length": 96}
    pss = {"hashing_algorithm": Number(6), "salt_length": 32}
    message = {"unique_identifier": uid, "cryptographic_parameters": gcm, "data": KEY}
    for operation, values in (
        (
            Operation.REGISTER,
            registration(ObjectType.SECRET_DATA, {"secret_data_type": Number(1), "key_block": block}),
        ),
        (Operation.REGISTER, registration(PUBLIC, {"key_block": key_block(SPKI, KeyFormat.X_509)})),
        (
            Operation.GET,
            {"unique_identifier": uid, "key_format_type": KeyFormat.RAW, "key_wrapping_specification": wrapping},
        ),
        (
            Operation.GET,
            {"unique_identifier": uid, "key_wrapping_specification": wrapped_by(public, attribute_name="State")},
        ),
        (Operation.ENCRYPT, message),
        (Operation.DECRYPT, message | {"iv_counter_nonce": KEY[:12], "authenticated_encryption_tag": KEY[:16]}),
        (
            Operation.SIGNATURE_VERIFY,
            {
                "unique_identifier": public,
                "cryptographic_parameters": pss,
                "digested_data": KEY,
                "signature_data": bytes(256),
            },
        ),
    ):
        requests = [(operation, *each.value) for each in mutate(structure(Tag.REQUEST_PAYLOAD, fields(**values)))]
        reasons = await client.kmip.attempt(*requests, option=CONTINUE)
        assert len(reasons) == len(requests)
        assert Reason.GENERAL_FAILURE not in reasons
