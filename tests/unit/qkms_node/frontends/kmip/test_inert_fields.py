"""Fields that cannot change a result are accepted; their neighbours that could are honoured or refused."""

import secrets

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.keywrap import aes_key_wrap

from protocols.kmip_node import creation, kmip_node
from protocols.kmip_requests import Date, Number, Session, fields, key_block, listed, read, registration, template
from qkms_node.frontends.kmip.enumerations import Hashing, KeyFormat, Mode, ObjectType, Operation, Padding, Reason
from qkms_node.frontends.kmip.names import State
from qkms_node.frontends.kmip.tags import Tag
from qkms_node.frontends.kmip.ttlv import Item, Type, structure

pytestmark = [pytest.mark.node, pytest.mark.slow]

SYMMETRIC = ObjectType.SYMMETRIC_KEY
KEY, IV = secrets.token_bytes(32), secrets.token_bytes(12)
EXTENSION = Item(0x540001, Type.TEXT, "vendor")


@pytest.fixture
async def client(tmp_path):
    async with kmip_node(tmp_path) as kmip:
        yield Session(kmip)


async def test_key_compression_type_has_no_effect(client):
    for kind in map(Number, range(5)):
        uid = await client.add_key(key_block(KEY, key_compression_type=kind))
        assert await client.get(uid, key_compression_type=kind) == KEY


async def test_attributes_of_the_server_give_way_to_its_own(client):
    theirs = {"lease_time": Item(0, Type.INTERVAL, 60), "initial_date": Date(5), "state": State.PRE_ACTIVE}
    theirs |= {"unique_identifier": "7", "always_sensitive": False, "destroy_date": Date(0)}
    created = await client.create(**theirs)
    rekeyed = await client.call(Operation.REKEY, created, template_attribute=template(**theirs))
    registered = await client.register(SYMMETRIC, {"key_block": key_block(KEY)}, **theirs)
    for uid in (created, read(rekeyed, Tag.UNIQUE_IDENTIFIER), registered):
        found = await client.describe(uid, "Lease Time", "State", "Initial Date")
        assert found.pop("Initial Date") > 5
        assert found == {"Lease Time": 3600, "State": State.PRE_ACTIVE}


@pytest.mark.parametrize("version", [(1, 4), (2, 1)])
async def test_all_attributes_of_one_object_can_register_another(client, version):
    first = await client.create(activation_date=Date(1))
    sender = client.but(version=version)
    _, *references = (await sender.call(Operation.GET_ATTRIBUTE_LIST, first)).members()
    named = (Operation.GET_ATTRIBUTES, *fields(unique_identifier=first), *references)
    _, *copied = (await client.kmip.call(*named, version=version)).members()
    given = copied if version >= (2, 0) else [structure(Tag.TEMPLATE_ATTRIBUTE, copied)]
    content = fields(object_type=SYMMETRIC, symmetric_key={"key_block": key_block(KEY)})
    second = read(
        await client.kmip.call(Operation.REGISTER, *content, *given, version=version), Tag.UNIQUE_IDENTIFIER
    )
    assert (await client.get(second), await client.describe(second, "State")) == (KEY, {"State": State.ACTIVE})


async def test_key_format_type_is_the_default_of_get(client):
    given = {"key_format_type": KeyFormat.TRANSPARENT_SYMMETRIC_KEY}
    for uid in (await client.create(**given), await client.add_key(key_block(KEY), **given)):
        transparent = read(await client.call(Operation.GET, uid), Tag.KEY)
        assert transparent == await client.get(uid, key_format_type=KeyFormat.RAW)


async def test_state_active_activates_and_allows_activate(client):
    uid = await client.create(state=State.ACTIVE)
    await client.call(Operation.ENCRYPT, uid, data=b"disk")
    await client.call(Operation.ACTIVATE, uid)
    heir = read(await client.call(Operation.REKEY, uid), Tag.UNIQUE_IDENTIFIER)
    await client.call(Operation.REVOKE, uid)
    for each in (uid, heir):
        assert (await client.fail(Operation.ACTIVATE, each))[0] is Reason.PERMISSION_DENIED
    later = await client.create(state=State.ACTIVE, activation_date=Date(2**40))
    assert await client.describe(later, "State") == {"State": State.PRE_ACTIVE}


async def test_unknown_attributes_are_stored_and_found(client):
    other = await client.create()
    for name in ("X-Foo", "y-foo", "Colour", "Serial Number"):
        uid = await client.create(custom={name: "red"})
        assert await client.describe(uid, name) == {name: "red"}
        assert await client.locate({name: "red"}) == [uid]
    await client.call(Operation.ADD_ATTRIBUTE, other, attribute=listed({"X-Foo": "blue"}))
    assert await client.locate({"X-Foo": "blue"}) == [other]
    tagged = await client.kmip.create(EXTENSION)
    assert await client.kmip.locate(EXTENSION) == [tagged]


async def test_requirements_that_nodes_cannot_meet_create_nothing(client):
    for field, given in (
        ("State", template(state=State.DEACTIVATED)),
        ("Compromise Date", template(compromise_date=Date(5))),
        ("Always Sensitive", template(always_sensitive=True)),
        ("Never Extractable", template(never_extractable=True)),
        ("Protection Storage Mask", template(protection_storage_mask=2)),
        ("Key Format Type", template(key_format_type=KeyFormat.PKCS_8)),
        ("Extractible", template({"Extractible": False})),
        ("deactivationDate", template({"deactivationDate": Date(5)})),
    ):
        _, message = await client.fail(Operation.CREATE, object_type=SYMMETRIC, template_attribute=given)
        assert message.startswith(f"{field}: ")
    for misplaced in ({"protection_storage_masks": {"protection_storage_mask": 2}}, {"extractable": False}):
        assert (await client.fail(Operation.CREATE, object_type=SYMMETRIC, **misplaced))[0] is Reason.INVALID_FIELD
    assert await client.locate() == []
    await client.create(sensitive=True, always_sensitive=True, extractable=False, never_extractable=True)
    masks = {"protection_storage_mask": [2, 3]}
    await client.call(Operation.CREATE, object_type=SYMMETRIC, protection_storage_masks=masks)


async def test_extensions_and_empty_fields_are_skipped(client):
    empty = fields(template={}, derivation_method=Number(0), comment="", time_stamp=Date(5))
    steps = (*creation(), EXTENSION, *empty), (Operation.GET, EXTENSION, *empty), (Operation.DESTROY, EXTENSION)
    assert await client.kmip.attempt(*steps, header=[EXTENSION]) == [None] * 3
    await client.call(Operation.QUERY, "any", query_function=Number(1))
    assert await client.get(await client.add_key(key_block(KEY, bits=32, key_wrapping_data={}))) == KEY


async def test_as_registered_is_refused_only_for_a_key_that_came_wrapped(client):
    wrapper = await client.add_key(key_block(KEY))
    secret = secrets.token_bytes(32)
    as_registered = Number(2)
    assert await client.get(wrapper, key_wrap_type=as_registered) == KEY
    data = {"wrapping_method": Number(1), "encryption_key_information": {"unique_identifier": wrapper}}
    block = key_block(aes_key_wrap(KEY, secret), key_wrapping_data=data | {"encoding_option": Number(1)})
    made = await client.call(Operation.REGISTER, **registration(SYMMETRIC, {"key_block": block}))
    uid = read(made, Tag.UNIQUE_IDENTIFIER)
    assert (await client.fail(Operation.GET, uid, key_wrap_type=as_registered))[1].startswith("Key Wrap Type: ")
    assert await client.get(uid) == secret
    heir = read(await client.call(Operation.REKEY, uid), Tag.UNIQUE_IDENTIFIER)
    assert len(await client.get(heir, key_wrap_type=as_registered)) == 32


async def test_gcm_takes_parameters_that_describe_it_or_another_mechanism(client):
    uid = await client.add_key(key_block(KEY), cryptographic_usage_mask=-1)
    given = {"block_cipher_mode": Mode.GCM, "padding_method": Padding.PKCS5, "hashing_algorithm": Hashing.SHA_256}
    given |= {"fixed_field_length": 32, "invocation_field_length": 64, "counter_length": 32, "tag_length": 128}
    asked = {"cryptographic_parameters": given, "iv_counter_nonce": IV, "data": b"disk"}
    made = await client.call(Operation.ENCRYPT, uid, init_indicator=True, final_indicator=True, **asked)
    whole = read(made, Tag.DATA) + read(made, Tag.AUTHENTICATED_ENCRYPTION_TAG)
    assert whole == AESGCM(KEY).encrypt(IV, b"disk", None)


async def test_long_message_does_not_prevent_a_revocation(client):
    uid = await client.create()
    reason = {"revocation_reason_code": Number(2), "revocation_message": "x" * 2_000}
    await client.call(Operation.REVOKE, uid, revocation_reason=reason)
    assert await client.describe(uid, "State") == {"State": State.COMPROMISED}
