"""The requests of products that the tests cannot run, each in its own KMIP version.

They follow the clients' source, and for closed products what other servers' projects have published about them.
"""

import secrets
import time

import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding
from cryptography.hazmat.primitives.serialization import load_der_private_key, load_der_public_key

from protocols.kmip_node import kmip_node
from protocols.kmip_requests import Date, Number, Session, fields, key_block, listed, read, template
from qkms_node.frontends.kmip.enumerations import (
    Algorithm,
    Hashing,
    KeyFormat,
    Mode,
    ObjectType,
    Operation,
    Padding,
    Reason,
    RevocationReason,
)
from qkms_node.frontends.kmip.names import State
from qkms_node.frontends.kmip.tags import Tag
from qkms_node.ledger.kmip.records import Usage

pytestmark = [pytest.mark.node, pytest.mark.slow]

SYMMETRIC = ObjectType.SYMMETRIC_KEY
SECRET = ObjectType.SECRET_DATA
BOTH_WAYS = Usage.ENCRYPT | Usage.DECRYPT
EXPORT = 0x40
PASSWORD = Number(1)
AES = {"cryptographic_algorithm": Algorithm.AES}
CBC = AES | {"block_cipher_mode": Mode.CBC, "padding_method": Padding.PKCS5}
KEY = secrets.token_bytes(32)


@pytest.fixture
async def kmip(tmp_path):
    async with kmip_node(tmp_path) as client:
        yield client


def version(major, minor):
    return {"protocol_version_major": major, "protocol_version_minor": minor}


def opaque_secret(material):
    return {"secret_data_type": PASSWORD, "key_block": key_block(material, KeyFormat.OPAQUE)}


async def send_batch(client, *operations):
    items = await client.kmip.send(*operations, **client.options)
    assert [read(item, Tag.RESULT_MESSAGE) for item in items] == [None] * len(operations)
    return items


async def test_libkmip_and_ceph_rgw(kmip):
    header = fields(
        maximum_response_size=8192,
        authentication={
            "credential": {"credential_type": Number(1), "credential_value": {"username": "rgw", "password": "pw"}}
        },
        time_stamp=Date(time.time()),
    )
    client = Session(kmip, version=(1, 0), header=header)
    uid = await client.create(cryptographic_usage_mask=BOTH_WAYS, name="bucket key")
    assert await client.locate(name="bucket key") == [uid]
    block = (await client.call(Operation.GET, uid)).get(Tag.SYMMETRIC_KEY).get(Tag.KEY_BLOCK)
    assert [one.value for one in block.members() if one.tag != Tag.KEY_VALUE] == [
        KeyFormat.RAW,
        Algorithm.AES,
        256,
    ]
    assert len(read(block, Tag.KEY_MATERIAL)) == 32
    await client.call(Operation.DESTROY, uid)


@pytest.mark.parametrize("compression", [Number(1), None], ids=["libkmip before April 2025", "later"])
async def test_percona_keyring(kmip, compression):
    old, new = Session(kmip, version=(1, 0)), Session(kmip, version=(1, 4))
    described = AES | {"cryptographic_length": 128, "cryptographic_usage_mask": BOTH_WAYS}
    block = key_block(KEY[:16], algorithm=Algorithm.AES, bits=128, key_compression_type=compression)
    key = await new.register(
        SYMMETRIC, {"key_block": block}, name="INNODBKey-1", object_group="mysql", **described
    )
    secret = await new.register(
        SECRET,
        opaque_secret(b"password"),
        cryptographic_usage_mask=int(Usage.DERIVE_KEY) | EXPORT,
        name="audit_log",
        object_group="mysql",
    )
    await old.call(Operation.ACTIVATE, key)
    for uid, kind, name, material in (
        (key, SYMMETRIC, "INNODBKey-1", KEY[:16]),
        (secret, SECRET, "audit_log", b"password"),
    ):
        assert await new.locate(maximum_items=16, object_type=kind, object_group="mysql") == [uid]
        assert await old.locate(object_type=kind, name=name) == [uid]
        assert (await new.describe(uid, "Name"))["Name"][0].value == name
        assert await old.get(uid) == material
    reason = {"revocation_reason_code": RevocationReason.UNSPECIFIED, "revocation_message": "removed"}
    await old.call(Operation.REVOKE, key, revocation_reason=reason)
    for uid in (key, secret):
        await old.call(Operation.DESTROY, uid)
    assert await new.locate(object_group="mysql") == []


@pytest.mark.parametrize("size", [16, 32])
async def test_pg_tde(kmip, size):
    """Its releases from 1.0.0-beta2 to 2.2.0 pin the commit f3f21ce of Percona's libkmip."""
    header = fields(maximum_response_size=8192, time_stamp=Date(time.time()), batch_count=1)
    old, new = Session(kmip, version=(1, 0), header=header), Session(kmip, version=(1, 4), header=header)
    sought = {"maximum_items": 16, "object_type": SYMMETRIC, "name": "principal key"}
    assert await old.locate(**sought) == []
    block = key_block(KEY[:size], algorithm=Algorithm.AES, bits=8 * size, key_compression_type=Number(1))
    described = AES | {"cryptographic_length": 8 * size, "cryptographic_usage_mask": BOTH_WAYS}
    uid = await new.register(SYMMETRIC, {"key_block": block}, **described, name="principal key")
    assert await old.locate(**sought) == [uid]
    assert await old.get(uid) == KEY[:size]


async def test_percona_server_for_mongodb(kmip):
    client = Session(kmip, version=(1, 0), header=fields(maximum_response_size=8192, batch_count=1))
    described = AES | {"cryptographic_length": 256, "cryptographic_usage_mask": BOTH_WAYS}
    block = key_block(KEY, algorithm=Algorithm.AES, bits=256)
    uid = await client.register(SYMMETRIC, {"key_block": block}, **described)
    await client.call(Operation.ACTIVATE, uid)
    assert (await client.describe(uid, "State"), await client.get(uid)) == ({"State": State.ACTIVE}, KEY)
    assert (await client.fail(Operation.GET, "kmip-absent"))[0] is Reason.ITEM_NOT_FOUND


async def test_mongodb_enterprise(kmip):
    client = Session(kmip, version=(1, 2))
    uid = await client.create(cryptographic_usage_mask=BOTH_WAYS)
    await client.call(Operation.ACTIVATE, uid)
    assert await client.describe(uid, "State") == {"State": State.ACTIVE}
    made = await client.call(Operation.ENCRYPT, uid, cryptographic_parameters=CBC | {"random_iv": True}, data=KEY)
    back = await client.call(
        Operation.DECRYPT,
        uid,
        cryptographic_parameters=CBC,
        data=read(made, Tag.DATA),
        iv_counter_nonce=read(made, Tag.IV_COUNTER_NONCE),
    )
    assert read(back, Tag.DATA) == KEY
    made = await client.call(Operation.ENCRYPT, uid, data=KEY)
    kept = {"data": read(made, Tag.DATA), "iv_counter_nonce": read(made, Tag.IV_COUNTER_NONCE)}
    assert read(await client.call(Operation.DECRYPT, uid, **kept), Tag.DATA) == KEY, "also without parameters"
    assert len(await client.but(version=(1, 0)).get(uid)) == 32


async def test_scylladb(kmip):
    client = Session(kmip, version=(1, 2))
    namespace = {"x-key-namespace": "orders"}
    sought = AES | {"object_type": SYMMETRIC, "cryptographic_length": 128, "state": State.ACTIVE}
    sought |= {"cryptographic_usage_mask": BOTH_WAYS, "maximum_items": 1}
    await client.call(Operation.QUERY, query_function=[Number(1), Number(2)])
    uid = await client.create(128, namespace, cryptographic_usage_mask=BOTH_WAYS)
    assert await client.locate(namespace, **sought) == []
    await client.call(Operation.ACTIVATE, uid)
    await client.create(256, namespace, cryptographic_usage_mask=BOTH_WAYS, activation_date=Date(1))
    assert await client.locate(namespace, **sought) == [uid]
    got, _ = await send_batch(
        client.but(header=fields(batch_order_option=True)),
        (Operation.GET, *fields(unique_identifier=uid, key_format_type=KeyFormat.RAW)),
        (Operation.GET_ATTRIBUTES, *fields(unique_identifier=uid)),
    )
    assert (len(read(got, Tag.KEY_MATERIAL)), read(got, Tag.CRYPTOGRAPHIC_ALGORITHM)) == (16, Algorithm.AES)


async def test_rook_and_ceph_csi(kmip):
    client = Session(kmip, version=(1, 4))
    passphrase = secrets.token_bytes(128)
    offered = await client.call(Operation.DISCOVER_VERSIONS, protocol_version=version(1, 4))
    assert list(offered.members()) == fields(protocol_version=version(1, 4))
    block = key_block(passphrase, KeyFormat.OPAQUE, Algorithm.AES, 256)
    uid = await client.register(SYMMETRIC, {"key_block": block}, cryptographic_usage_mask=EXPORT)
    assert await client.get(uid) == passphrase
    await client.call(Operation.DESTROY, uid)

    uid = await client.create(cryptographic_usage_mask=BOTH_WAYS, activation_date=Date(1))
    asked = {"cryptographic_parameters": CBC, "iv_counter_nonce": secrets.token_bytes(16)}
    made = await client.call(Operation.ENCRYPT, uid, data=passphrase, **asked)
    assert (
        read(await client.call(Operation.DECRYPT, uid, data=read(made, Tag.DATA), **asked), Tag.DATA) == passphrase
    )


async def test_vmware_vsphere(kmip):
    client = Session(kmip, version=(1, 1))
    custom = {"x-Product_Version": "7.0.3", "x-Vendor": "VMware, Inc.", "x-Product": "VMware vSphere"}
    await client.call(Operation.DISCOVER_VERSIONS)
    assert read(await client.call(Operation.QUERY, query_function=Number(3)), Tag.VENDOR_IDENTIFICATION)
    uid = await client.create(cryptographic_usage_mask=BOTH_WAYS)
    assert await client.describe(uid, "x-Product_Version") == {}
    await send_batch(
        client,
        *((Operation.ADD_ATTRIBUTE, *fields(unique_identifier=uid, attribute=one)) for one in listed(custom)),
    )
    assert await client.describe(uid, *custom) == custom
    assert len(await client.get(uid)) == 32


async def test_netapp_ontap(kmip):
    client = Session(kmip, version=(1, 1))
    cluster = {
        "x-NETAPP-ClusterId": secrets.token_hex(18),
        "x-NETAPP-Product": "Data ONTAP",
        "x-NETAPP-VserverId": "46",
    }
    others = "ClusterName NodeId NodeName VserverUuid Tag Version KeyId KeyUsage KeyType VolumeId VolumeIdHash"
    custom = cluster | {f"x-NETAPP-{name}": secrets.token_hex(40) for name in others.split()}
    uid = await client.register(
        SYMMETRIC, {"key_block": key_block(KEY, algorithm=Algorithm.AES, bits=256)}, custom
    )
    await client.create(256, custom | {"x-NETAPP-VserverId": "47"})
    assert await client.locate(cluster) == [uid]
    assert await client.describe(uid, *custom) == custom
    assert await client.get(uid) == KEY
    await client.call(Operation.DESTROY, uid)


async def test_synology_dsm(kmip):
    client = Session(kmip, version=(1, 2))
    passphrase = secrets.token_bytes(72)
    volume = secrets.token_hex(18)
    offered = await client.call(Operation.QUERY, query_function=[Number(one) for one in range(1, 7)])
    assert SECRET in [one.value for one in offered.all(Tag.OBJECT_TYPE)]
    assert await client.locate(name=volume) == []
    uid = await client.register(
        SECRET,
        opaque_secret(passphrase),
        cryptographic_usage_mask=Usage.VERIFY,
        operation_policy_name="default",
        name=secrets.token_hex(64),
    )
    assert (
        read(await client.call(Operation.MODIFY_ATTRIBUTE, uid, attribute=listed(name=volume)), Tag.NAME_VALUE)
        == volume
    )
    assert await client.locate(name=volume) == [uid]
    await client.call(Operation.ACTIVATE, uid)
    await client.call(Operation.GET_ATTRIBUTE_LIST, uid)
    assert await client.describe(uid, "State", "Object Type") == {"State": State.ACTIVE, "Object Type": SECRET}
    assert await client.get(uid) == passphrase


async def create_pair(client, name):
    made = await client.call(
        Operation.CREATE_KEY_PAIR,
        common_template_attribute=template(cryptographic_algorithm=Algorithm.RSA, cryptographic_length=2048),
        private_key_template_attribute=template(cryptographic_usage_mask=Usage.DECRYPT),
        public_key_template_attribute=template(cryptographic_usage_mask=Usage.ENCRYPT, name=name),
    )
    for one in made.members():
        await client.call(Operation.ACTIVATE, one.value)
    return [one.value for one in made.members()]


async def test_veeam(kmip):
    client = Session(kmip, version=(1, 4))
    private, public = await create_pair(client, "job 1")
    assert await client.locate(name="job 1") == [public]
    for uid in (private, public):
        assert [one.tag for one in read(await client.call(Operation.GET, uid), Tag.KEY_VALUE)] == [
            Tag.KEY_MATERIAL
        ]
    oaep = padding.OAEP(padding.MGF1(hashes.SHA256()), hashes.SHA256(), None)
    wrapped = load_der_public_key(await client.get(public)).encrypt(KEY, oaep)
    assert read(await client.call(Operation.DECRYPT, private, data=wrapped), Tag.DATA) == KEY
    # Veeam uses OAEP with SHA-1. If the server does not decrypt that, it gets the private key.
    oaep = padding.OAEP(padding.MGF1(hashes.SHA1()), hashes.SHA1(), None)  # noqa: S303
    wrapped = load_der_public_key(await client.get(public)).encrypt(KEY, oaep)
    asked = {"padding_method": Padding.OAEP, "hashing_algorithm": Hashing.SHA_1}
    back = await client.call(Operation.DECRYPT, private, cryptographic_parameters=asked, data=wrapped)
    assert read(back, Tag.DATA) == KEY
    assert load_der_private_key(await client.get(private), None).decrypt(wrapped, oaep) == KEY
    await client.call(
        Operation.REVOKE, private, revocation_reason={"revocation_reason_code": RevocationReason.SUPERSEDED}
    )
    await client.call(Operation.DESTROY, private)
    assert (await client.fail(Operation.GET, private))[0] is not Reason.GENERAL_FAILURE


async def test_openbao_seal(kmip):
    client = Session(kmip, version=(1, 4))
    uid = await client.create(cryptographic_usage_mask=BOTH_WAYS, activation_date=Date(1), extractable=False)
    gcm = AES | {"block_cipher_mode": Mode.GCM, "tag_length": 16, "iv_length": 12}
    asked = {"cryptographic_parameters": gcm, "iv_counter_nonce": secrets.token_bytes(12)}
    made = await client.call(Operation.ENCRYPT, uid, data=KEY, **asked)
    asked["authenticated_encryption_tag"] = read(made, Tag.AUTHENTICATED_ENCRYPTION_TAG)
    assert read(await client.call(Operation.DECRYPT, uid, data=read(made, Tag.DATA), **asked), Tag.DATA) == KEY

    private, public = await create_pair(client, "seal")
    found = await client.describe(private, "Object Type", "Cryptographic Algorithm", "Link")
    assert (found["Object Type"], found["Link"][1].value) == (ObjectType.PRIVATE_KEY, public)
    oaep = {"cryptographic_algorithm": Algorithm.RSA, "padding_method": Padding.OAEP, "mask_generator": Number(1)}
    oaep |= {"hashing_algorithm": Hashing.SHA_512, "mask_generator_hashing_algorithm": Hashing.SHA_512}
    made = await client.call(Operation.ENCRYPT, public, cryptographic_parameters=oaep, data=KEY)
    back = await client.call(Operation.DECRYPT, private, cryptographic_parameters=oaep, data=read(made, Tag.DATA))
    assert read(back, Tag.DATA) == KEY
