"""PyKMIP and libkmip, as stand-ins for databases and storage systems, manage keys in the cluster."""

import hashlib
import hmac
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from ctypes.util import find_library
from uuid import uuid4

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.keywrap import aes_key_wrap

from other_servers.other_programs import OPTIONAL
from protocols import libkmip
from protocols.pykmip import (
    AttributeFactory,
    KmipOperationFailure,
    PrivateKey,
    ProxyKmipClient,
    PublicKey,
    SecretData,
    SymmetricKey,
    enums,
)
from protocols.pykmip_wire import Wire, named
from qkms_dev.cluster.waits import patient
from qkms_node.frontends.kmip.names import KEY_COMPROMISE, Operation, Reason, State, Tag
from qkms_node.frontends.kmip.ttlv import Item, Type, structure

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.filterwarnings("ignore::DeprecationWarning")]

AES = enums.CryptographicAlgorithm.AES
MASK = enums.CryptographicUsageMask
GCM = {"cryptographic_algorithm": AES, "block_cipher_mode": enums.BlockCipherMode.GCM, "tag_length": 16}


@pytest.fixture
def client_of(faces, healthy, tmp_path):
    """Makes clients of a node, by number."""
    empty = tmp_path / "kmip.conf"
    empty.write_text("[client]\n")

    def make(version, node=0):
        host, port = faces["kmip"]["addresses"][node].split(":")
        files = {
            name: faces["kmip"][field]
            for name, field in (("ca", "ca"), ("cert", "certificate"), ("key", "private_key"))
        }
        return ProxyKmipClient(host, int(port), config_file=str(empty), kmip_version=version, **files)

    return make


def state(client, uid):
    [attribute] = client.get_attributes(uid, ["State"])[1]
    return attribute.attribute_value.value


def refusal(call):
    with pytest.raises(KmipOperationFailure) as refused:
        call()
    return refused.value.reason


@pytest.mark.parametrize(
    "version",
    [enums.KMIPVersion.KMIP_1_0, enums.KMIPVersion.KMIP_1_4, enums.KMIPVersion.KMIP_2_0],
    ids=lambda v: v.name,
)
def test_a_disk_key_from_its_creation_to_its_end(client_of, healthy, version):
    reasons = enums.ResultReason
    wrong_state = (
        reasons.WRONG_KEY_LIFECYCLE_STATE if version is enums.KMIPVersion.KMIP_2_0 else reasons.PERMISSION_DENIED
    )
    name = f"volume {version.name} " + "x" * 100
    with client_of(version) as client:
        uid = client.create(AES, 256, name=name, cryptographic_usage_mask=[MASK.ENCRYPT, MASK.DECRYPT])
        assert state(client, uid) is enums.State.PRE_ACTIVE
        client.activate(uid)
        assert state(client, uid) is enums.State.ACTIVE
        assert client.locate(attributes=[named(name)]) == [uid]
        material = client.get(uid).value
        healthy.observer.wait_agreement()
        with client_of(version, node=2) as other:
            assert other.get(uid).value == material
        assert refusal(lambda: client.destroy(uid)) is wrong_state
        heir = client.rekey(uid)
        assert client.locate(attributes=[named(name)]) == [heir]
        assert client.get(heir).value != material
        client.revoke(enums.RevocationReasonCode.CESSATION_OF_OPERATION, uid)
        for each, expected in ((uid, "Deactivation Date"), (heir, "Name")):
            decoded = {attribute.attribute_name.value for attribute in client.get_attributes(each)[1]}
            assert {expected, "Digest", "Lease Time"} <= decoded <= set(client.get_attribute_list(each))
        client.destroy(uid)
        assert refusal(lambda: client.get(uid)) is enums.ResultReason.ITEM_NOT_FOUND


def test_keys_of_others_are_taken_in_and_used(client_of):
    with client_of(enums.KMIPVersion.KMIP_1_4) as client:
        uid = client.register(SymmetricKey(AES, 256, bytes(range(32)), name="mine"))
        client.activate(uid)
        assert client.get(uid).value == bytes(range(32))
        ciphertext, nonce = client.encrypt(b"hello", uid=uid, cryptographic_parameters=GCM)
        assert ciphertext == AESGCM(bytes(range(32))).encrypt(nonce, b"hello", None)[:-16]
        assert (
            refusal(lambda: client.register(SymmetricKey(AES, 128, bytes(16)))) is enums.ResultReason.INVALID_FIELD
        )
        assert refusal(lambda: client.get("kmip-absent")) is enums.ResultReason.ITEM_NOT_FOUND


def test_pykmip_encrypts_and_wraps_in_its_default_version(client_of):
    kek = bytes(range(32))
    key = bytes(range(16))
    masks = [MASK.WRAP_KEY, MASK.UNWRAP_KEY, MASK.MAC_GENERATE]
    cbc = {"block_cipher_mode": enums.BlockCipherMode.CBC, "padding_method": enums.PaddingMethod.ANSI_X923}
    with client_of(enums.KMIPVersion.KMIP_1_2) as client, client_of(enums.KMIPVersion.KMIP_1_2, node=1) as other:
        uid = client.register(SymmetricKey(AES, 128, key, [MASK.ENCRYPT, MASK.DECRYPT]))
        wrapper = client.register(SymmetricKey(AES, 256, kek, masks))
        for each in (uid, wrapper):
            client.activate(each)
        for parameters in (GCM, cbc):
            ciphertext, iv = client.encrypt(b"hello", uid, parameters)
            assert client.decrypt(ciphertext, uid, parameters, iv) == b"hello"
        assert client.mac(b"hello", wrapper, enums.CryptographicAlgorithm.HMAC_SHA512)[1] == hmac.digest(
            kek, b"hello", "sha512"
        )
        specification = {
            "wrapping_method": enums.WrappingMethod.ENCRYPT,
            "encryption_key_information": {
                "unique_identifier": wrapper,
                "cryptographic_parameters": {"block_cipher_mode": enums.BlockCipherMode.NIST_KEY_WRAP},
            },
            "encoding_option": enums.EncodingOption.NO_ENCODING,
        }
        wrapped = other.get(uid, specification)
        assert wrapped.value == aes_key_wrap(kek, key)
        assert client.get(client.register(wrapped)).value == key


@pytest.mark.parametrize("version", [enums.KMIPVersion.KMIP_1_2, enums.KMIPVersion.KMIP_2_0], ids=lambda v: v.name)
def test_pykmip_keeps_the_secrets_of_truenas_and_barbican(client_of, version):
    rsa = enums.CryptographicAlgorithm.RSA
    pss = {"padding_method": enums.PaddingMethod.PSS}
    with client_of(version) as client:
        secret = client.register(SecretData(b"passphrase", enums.SecretDataType.PASSWORD))
        client.activate(secret)
        assert client.get(secret).value == b"passphrase"
        client.revoke(enums.RevocationReasonCode.CESSATION_OF_OPERATION, secret)
        client.destroy(secret)

        public, private = client.create_key_pair(
            rsa, 2048, public_usage_mask=[MASK.VERIFY], private_usage_mask=[MASK.SIGN]
        )
        pkcs1 = enums.KeyFormatType.PKCS_1
        private_copy = client.register(PrivateKey(rsa, 2048, client.get(private).value, pkcs1, [MASK.SIGN]))
        public_copy = client.register(PublicKey(rsa, 2048, client.get(public).value, pkcs1, [MASK.VERIFY]))
        for uid in (private_copy, public, public_copy):
            client.activate(uid)
        signature = client.sign(b"hello", private_copy, pss)
        for uid in (public, public_copy):
            assert client.signature_verify(b"hello", signature, uid, pss) is enums.ValidityIndicator.VALID


@pytest.mark.parametrize("version", [enums.KMIPVersion.KMIP_1_4, enums.KMIPVersion.KMIP_2_0], ids=lambda v: v.name)
def test_pykmip_pages_through_its_own_objects(client_of, version):
    info = {"application_namespace": "disks", "application_data": str(uuid4())}
    sought = [AttributeFactory().create_attribute(enums.AttributeType.APPLICATION_SPECIFIC_INFORMATION, info)]
    with client_of(version) as client:
        keys = [
            SymmetricKey(AES, 256, bytes(range(32)), name=str(uuid4()), app_specific_info=[info]) for _ in range(3)
        ]
        first, second, third = map(client.register, keys)
        client.create(AES, 256)
        pages = [client.locate(maximum_items=2, offset_items=at, attributes=sought) for at in (0, 2, 3)]
        assert pages == [[third, second], [first], []]
        values = {one.attribute_name.value: one.attribute_value for one in client.get_attributes(first)[1]}
        assert values["Application Specific Information"] == sought[0].attribute_value


def test_clients_that_race_for_a_name_at_different_nodes_get_one_key(client_of):
    names = [str(uuid4()) for _ in range(3)]
    barrier = threading.Barrier(3, timeout=patient(30))

    def create_or_find(client, name):
        barrier.wait()
        try:
            return [client.create(AES, 256, name=name)]
        except KmipOperationFailure:
            return client.locate(attributes=[named(name)])

    def run(node):
        with client_of(enums.KMIPVersion.KMIP_1_4, node) as client:
            return [create_or_find(client, name) for name in names]

    with ThreadPoolExecutor(3) as pool:
        first, second, third = pool.map(run, range(3))
    assert first == second == third
    assert [len(uids) for uids in first] == [1, 1, 1]


@pytest.mark.parametrize("bits", [128, 256])
def test_libkmip_creates_gets_and_destroys_a_key(client_of, faces, bits):
    if find_library("radosgw") != libkmip.LIBRARY:
        pytest.skip(OPTIONAL + libkmip.LIBRARY)
    kmip = faces["kmip"]
    name = str(uuid4())

    def run(node, *operation):
        connection = (kmip["addresses"][node], kmip["ca"], kmip["certificate"], kmip["private_key"])
        command = [sys.executable, libkmip.__file__, *connection, *operation]
        done = subprocess.run(command, capture_output=True, text=True, timeout=patient(30), check=False)
        return done.stdout or done.stderr.strip()

    uid = run(0, "create", str(bits), name)
    with client_of(enums.KMIPVersion.KMIP_1_0) as other:
        assert other.locate(attributes=[named(name)]) == [uid]
        material = other.get(uid).value
    assert (run(1, "get", uid), 8 * len(material)) == (material.hex(), bits)
    assert run(2, "destroy", uid) == "destroyed"
    assert run(0, "get", uid) == "status 1"


def test_the_life_of_a_key_is_that_of_the_profile_for_symmetric_keys(faces, healthy):
    """The steps and outcomes of the cases SKLC-M-1 to SKLC-M-3 of KMIP Profiles 2.1."""
    algorithm = Item(Tag.CRYPTOGRAPHIC_ALGORITHM, Type.ENUMERATION, 3)
    length = Item(Tag.CRYPTOGRAPHIC_LENGTH, Type.INTEGER, 256)
    wanted = (Tag.STATE, Tag.CRYPTOGRAPHIC_USAGE_MASK, Tag.DIGEST, Tag.INITIAL_DATE, Tag.LAST_CHANGE_DATE)
    with Wire(faces, (2, 1)) as wire:
        kind = Item(Tag.OBJECT_TYPE, Type.ENUMERATION, 2)
        _, made = wire.ask(Operation.CREATE, kind, structure(Tag.ATTRIBUTES, [algorithm, length]))
        uid = made.get(Tag.UNIQUE_IDENTIFIER)

        def attributes(*tags):
            references = [Item(Tag.ATTRIBUTE_REFERENCE, Type.ENUMERATION, int(tag)) for tag in tags]
            return wire.ask(Operation.GET_ATTRIBUTES, uid, *references)[1].get(Tag.ATTRIBUTES)

        shown = attributes(*wanted)
        assert [item.tag for item in shown.value] == list(wanted)
        assert shown.read(Tag.STATE, Type.ENUMERATION) == State.PRE_ACTIVE
        key = wire.ask(Operation.GET, uid)[1].get(Tag.SYMMETRIC_KEY).get(Tag.KEY_BLOCK).get(Tag.KEY_VALUE)
        digest = hashlib.sha256(key.read(Tag.KEY_MATERIAL, Type.BYTES)).digest()
        assert shown.get(Tag.DIGEST).read(Tag.DIGEST_VALUE, Type.BYTES) == digest
        assert wire.ask(Operation.ACTIVATE, uid)[0] is None
        shown = attributes(Tag.STATE, Tag.ACTIVATION_DATE, Tag.DEACTIVATION_DATE)
        assert [item.tag for item in shown.value] == [Tag.STATE, Tag.ACTIVATION_DATE]
        assert wire.ask(Operation.DESTROY, uid)[0] == Reason.WRONG_KEY_LIFECYCLE_STATE
        compromised = Item(Tag.REVOCATION_REASON_CODE, Type.ENUMERATION, KEY_COMPROMISE)
        assert wire.ask(Operation.REVOKE, uid, structure(Tag.REVOCATION_REASON, [compromised]))[0] is None
        assert attributes(Tag.STATE).read(Tag.STATE, Type.ENUMERATION) == State.COMPROMISED
        assert wire.ask(Operation.DESTROY, uid)[0] is None
