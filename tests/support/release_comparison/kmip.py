"""KMIP: each case adds one field or attribute to a plain request of an operation that release 0.1.0 served."""

import socket
import ssl
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from uuid import uuid4

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from protocols.kmip_requests import Date, Number, fields, key_block, read
from qkms_dev.cluster.waits import patient
from qkms_node.frontends.kmip.enumerations import Algorithm, Hashing, KeyFormat, Mode, ObjectType, Padding
from qkms_node.frontends.kmip.fields import format_name, format_tag
from qkms_node.frontends.kmip.names import Operation, State, Tag
from qkms_node.frontends.kmip.table import VERSIONS, build_version
from qkms_node.frontends.kmip.ttlv import Item, Type, decode, encode, structure

KEY = bytes(range(32))
IV = bytes(range(12))
DATA = b"disk"
PAST, FUTURE = Date(1_000_000_000), Date(4_000_000_000)
ONE, TWO, UNSET = Number(1), Number(2), Number(0)
EXTENSION = Item(0x540001, Type.TEXT, "vendor")
STRAYS = [EXTENSION, *fields(time_stamp=PAST, template={}, salt=b"salt")]
"""Not defined where they are put."""

ATTRIBUTES = [
    *fields(object_type=ObjectType.SYMMETRIC_KEY, cryptographic_algorithm=[Algorithm.AES, 3]),
    *fields(cryptographic_length=[256, Item(0, Type.LONG, 256)], cryptographic_usage_mask=[0, 0x0C, -1]),
    *fields(state=[UNSET, State.PRE_ACTIVE, State.ACTIVE, State.DEACTIVATED], unique_identifier="7"),
    *fields(short_unique_identifier=b"7", lease_time=Item(0, Type.INTERVAL, 3600), initial_date=PAST),
    *fields(last_change_date=PAST, original_creation_date=PAST, activation_date=[PAST, FUTURE]),
    *fields(process_start_date=PAST, protect_stop_date=FUTURE, deactivation_date=[PAST, FUTURE]),
    *fields(
        destroy_date=[Date(0), PAST], compromise_date=PAST, compromise_occurrence_date=PAST, archive_date=PAST
    ),
    *fields(revocation_reason={"revocation_reason_code": TWO}, fresh=[True, False], key_value_present=True),
    *fields(sensitive=[False, True], extractable=[True, False], always_sensitive=[False, True]),
    *fields(never_extractable=[False, True], quantum_safe=[False, True], protection_level=ONE),
    *fields(protection_period=Item(0, Type.INTERVAL, 60), protection_storage_mask=[1, 2], nist_key_type=Number(6)),
    *fields(key_format_type=[KeyFormat.RAW, KeyFormat.TRANSPARENT_SYMMETRIC_KEY], object_group=["", "disks"]),
    *fields(
        digest={"hashing_algorithm": Hashing.SHA_256, "digest_value": bytes(32)}, description="a", comment="b"
    ),
    *fields(random_number_generator={"rng_algorithm": ONE}, operation_policy_name="default"),
    *fields(contact_information="ops", link={"link_type": Number(0x108), "linked_object_identifier": "7"}),
    *fields(application_specific_information={"application_namespace": "n", "application_data": "d"}),
    *fields(alternative_name={"alternative_name_value": "a", "alternative_name_type": ONE}),
    *fields(key_value_location={"key_value_location_value": "a", "key_value_location_type": ONE}),
    *fields(cryptographic_parameters=[{}, {"block_cipher_mode": Mode.GCM}]),
    *fields(cryptographic_domain_parameters={"qlength": 256}, digital_signature_algorithm=Number(5)),
    *fields(usage_limits={"usage_limits_total": Item(0, Type.LONG, 99), "usage_limits_unit": ONE}),
    *fields(certificate_type=ONE, certificate_length=9, certificate_subject_cn="a", pkcs12_friendly_name="a"),
    *fields(x_509_certificate_subject={"subject_distinguished_name": b"a"}),
]
NAMED = ("x-foo", "X-Foo", "y-foo", "Colour", "Serial Number", "Extractible")

HEADER = [
    *fields(maximum_response_size=[0, 8192, 8], client_correlation_value="a", server_correlation_value="b"),
    *fields(asynchronous_indicator=[False, True, ONE, TWO], attestation_capable_indicator=True),
    *fields(attestation_type=ONE, batch_error_continuation_option=[Number(n) for n in range(4)]),
    *fields(batch_order_option=[False, True], batch_count=[0, 1, 2], authentication={}),
    *fields(authentication=[{"credential": {"credential_type": Number(n)}} for n in range(1, 7)]),
]
BATCH_ITEM = fields(
    unique_batch_item_id=b"1",
    ephemeral=False,
    message_extension=[{"criticality_indicator": each, "vendor_identification": "a"} for each in (False, True)],
)
STORAGE = fields(protection_storage_masks=[{"protection_storage_mask": mask} for mask in (3, 2)])
COMPRESSION = fields(key_compression_type=[Number(n) for n in range(5)])
PARAMETERS = [
    *fields(block_cipher_mode=Mode.GCM, cryptographic_algorithm=[UNSET, Algorithm.AES, Algorithm.TRIPLE_DES]),
    *fields(padding_method=[UNSET, Padding.NONE, Padding.PKCS5], hashing_algorithm=Hashing.SHA_256),
    *fields(key_role_type=Number(3), digital_signature_algorithm=Number(5), random_iv=[False, True]),
    *fields(iv_length=[0, 12, 96, 128], tag_length=[16, 128, 12], fixed_field_length=32),
    *fields(invocation_field_length=64, counter_length=[32, 64], initial_counter_value=[1, 7], salt_length=32),
    *fields(mask_generator=ONE, mask_generator_hashing_algorithm=Hashing.SHA_256, p_source=b"a", trailer_field=1),
]
STREAM = fields(correlation_value=[b"", b"1"], init_indicator=[False, True], final_indicator=[False, True])
PAYLOADS = {
    Operation.CREATE: STORAGE,
    Operation.REGISTER: STORAGE,
    Operation.REKEY: [*STORAGE, *fields(offset=Item(0, Type.INTERVAL, 0))],
    Operation.LOCATE: [
        *fields(maximum_items=[0, 16], offset_items=[0, 1], storage_status_mask=[0, 1, 3]),
        *fields(object_group_member=[UNSET, TWO], object_type=ObjectType.SYMMETRIC_KEY, cryptographic_length=256),
    ],
    Operation.GET: [
        *COMPRESSION,
        *fields(key_format_type=KeyFormat.RAW, key_wrap_type=[UNSET, ONE, TWO]),
    ],
    Operation.GET_ATTRIBUTES: fields(attribute_name=["", "State", "X-Foo"], attribute_reference={}),
    Operation.GET_ATTRIBUTE_LIST: [],
    Operation.ACTIVATE: [],
    Operation.REVOKE: fields(
        compromise_occurrence_date=PAST,
        revocation_reason=[
            *({"revocation_reason_code": Number(n)} for n in range(8)),
            *({"revocation_message": "x" * n} for n in (0, 2_000)),
        ],
    ),
    Operation.DESTROY: [],
    Operation.QUERY: fields(query_function=[Number(n) for n in range(16)], unique_identifier="7"),
    Operation.DISCOVER_VERSIONS: [build_version((1, 2)), build_version((3, 0))],
    Operation.ENCRYPT: [*STREAM, *fields(authenticated_encryption_tag=b"", cryptographic_parameters={})],
    Operation.DECRYPT: [*STREAM, *fields(cryptographic_parameters={})],
}
KEY_BLOCK = [
    *COMPRESSION,
    *fields(cryptographic_algorithm=[UNSET, Algorithm.AES], cryptographic_length=[0, 32, 256, 128]),
    *fields(key_wrapping_data=[{}, {"wrapping_method": ONE}]),
]


class Refused(Exception):
    pass


class Peer:
    """A connection to one node."""

    def __init__(self, faces):
        files = faces["kmip"]
        context = ssl.create_default_context(cafile=files["ca"])
        context.load_cert_chain(files["certificate"], files["private_key"])
        host, port = files["address"].split(":")
        plain = socket.create_connection((host, int(port)), patient(30))
        self._socket = context.wrap_socket(plain, server_hostname=host)
        self._stream = self._socket.makefile("rb")
        self.version = (1, 4)
        self._shared = None

    def close(self):
        self._stream.close()
        self._socket.close()

    def call(self, operation, *payload, header=(), beside=()):
        asked = [*fields(operation=operation), structure(Tag.REQUEST_PAYLOAD, payload), *beside]
        head = structure(Tag.REQUEST_HEADER, [build_version(self.version), *header])
        self._socket.sendall(encode(structure(Tag.REQUEST_MESSAGE, [head, structure(Tag.BATCH_ITEM, asked)])))
        start = self._stream.read(8)
        response = decode(start + self._stream.read(int.from_bytes(start[4:])))
        if read(response, Tag.RESULT_STATUS):
            raise Refused(read(response, Tag.RESULT_MESSAGE))
        return response.get(Tag.BATCH_ITEM).get(Tag.RESPONSE_PAYLOAD)

    def enclose(self, items, *, is_template=True):
        """Puts attributes into the form of the version."""
        if self.version >= (2, 0):
            return [structure(Tag.ATTRIBUTES, items)]
        named = [
            one
            if one.tag in (Tag.ATTRIBUTE, EXTENSION.tag)
            else fields(attribute={"attribute_name": format_tag(one.tag), "attribute_value": one})[0]
            for one in items
        ]
        return [structure(Tag.TEMPLATE_ATTRIBUTE, named)] if is_template else named

    def create(self, *attributes, payload=()):
        given = (*fields(object_type=ObjectType.SYMMETRIC_KEY), *self.enclose(attributes), *payload)
        return self.call(Operation.CREATE, *given).get(Tag.UNIQUE_IDENTIFIER)

    def register(self, *attributes, payload=(), block=()):
        content = structure(Tag.SYMMETRIC_KEY, [structure(Tag.KEY_BLOCK, [*fields(**key_block(KEY)), *block])])
        given = (*fields(object_type=ObjectType.SYMMETRIC_KEY), *self.enclose(attributes), content, *payload)
        return self.call(Operation.REGISTER, *given).get(Tag.UNIQUE_IDENTIFIER)

    def rekey(self, *attributes, payload=()):
        given = (self.create(), *self.enclose(attributes), *payload)
        return self.call(Operation.REKEY, *given).get(Tag.UNIQUE_IDENTIFIER)

    def find_shared(self):
        """An active object with the material KEY and the name `shared`, which no case changes."""
        self._shared = self._shared or self.register(*fields(activation_date=PAST), build_name("shared"))
        return self._shared

    def read_state(self, uid):
        return find_state(self.call(Operation.GET_ATTRIBUTES, uid, *fields(attribute_name="State")))


def find_state(payload):
    named = (read(one, Tag.ATTRIBUTE_VALUE) for one in payload.all(Tag.ATTRIBUTE) if one.value[0].value == "State")
    return read(payload, Tag.STATE) or next(named, None)


def build_name(text):
    return fields(name={"name_value": text, "name_type": ONE})[0]


def observe_new(peer, uid):
    material = read(peer.call(Operation.GET, uid, *fields(key_format_type=KeyFormat.RAW)), Tag.KEY_MATERIAL)
    return peer.read_state(uid), len(material), material == KEY


def try_new(method, attributes, options, peer):
    return observe_new(peer, getattr(peer, method)(*attributes, **options))


def try_locate(attribute, peer):
    """A client looks for its object with the attributes that it has created it with."""
    given = build_name(uuid4().hex), attribute
    uid = peer.create(*given)
    return list(peer.call(Operation.LOCATE, *peer.enclose(given, is_template=False)).all(uid.tag)) == [uid]


def try_payload(operation, extra, peer):
    if operation in (Operation.CREATE, Operation.REGISTER, Operation.REKEY):
        return try_new(operation.name.lower(), (), {"payload": [extra]}, peer)
    if operation in (Operation.ACTIVATE, Operation.REVOKE, Operation.DESTROY):
        uid = peer.create()
        peer.call(operation, uid, extra)
        return peer.read_state(uid)
    uid = peer.find_shared()
    match operation:
        case Operation.LOCATE:
            sought = peer.enclose([build_name("shared")], is_template=False)
            return list(peer.call(operation, extra, *sought).all(uid.tag)) == [uid]
        case Operation.ENCRYPT:
            made = peer.call(operation, uid, *fields(data=DATA, iv_counter_nonce=IV), extra)
            whole = read(made, Tag.DATA) + (read(made, Tag.AUTHENTICATED_ENCRYPTION_TAG) or b"")
            try:
                return AESGCM(KEY).decrypt(read(made, Tag.IV_COUNTER_NONCE), whole, None)
            except InvalidTag:
                return None
        case Operation.DECRYPT:
            whole = AESGCM(KEY).encrypt(IV, DATA, None)
            given = fields(data=whole[:-16], iv_counter_nonce=IV, authenticated_encryption_tag=whole[-16:])
            return read(peer.call(operation, uid, *given, extra), Tag.DATA)
        case Operation.GET:
            return peer.call(operation, uid, extra).get(Tag.SYMMETRIC_KEY)
        case Operation.GET_ATTRIBUTES:
            return find_state(peer.call(operation, uid, *fields(attribute_name="State"), extra))
        case Operation.DISCOVER_VERSIONS:
            return peer.call(operation, extra)
    return peer.call(operation, *([] if operation is Operation.QUERY else [uid]), extra) is not None


def try_message(options, peer):
    return peer.call(Operation.GET, peer.find_shared(), **options).get(Tag.SYMMETRIC_KEY)


def spell(item):
    if item.kind is Type.STRUCTURE:
        return f"{format_tag(item.tag)}({', '.join(map(spell, item.value))})"
    if (item.tag, item.kind) == (Tag.ASYNCHRONOUS_INDICATOR, Type.ENUMERATION):  # also a Boolean
        return f"{format_tag(item.tag)}={item.value} {item.kind.name}"
    return f"{format_tag(item.tag)}={str(int(item.value) if isinstance(item.value, int) else item.value)[:16]}"


@dataclass(frozen=True)
class Case:
    name: str
    attempt: Callable
    version: tuple = ()

    def run(self, peer):
        """Returns whether the node has served the case, and the facts of its result or its message."""
        peer.version = self.version
        try:
            return True, self.attempt(peer)
        except Refused as error:
            return False, str(error)


def list_plain_cases():
    named = fields(attribute=[{"attribute_name": name, "attribute_value": "a"} for name in NAMED])
    for one in (*ATTRIBUTES, *named, EXTENSION):
        for method in ("create", "register", "rekey"):
            yield Case(f"{method.title()} attribute {spell(one)}", partial(try_new, method, [one], {}))
        yield Case(f"Locate attribute {spell(one)}", partial(try_locate, one))
    for operation, extras in PAYLOADS.items():
        for one in (*extras, *STRAYS):
            yield Case(f"{format_name(operation)} field {spell(one)}", partial(try_payload, operation, one))
    for one in (*KEY_BLOCK, *STRAYS):
        yield Case(f"Register block {spell(one)}", partial(try_new, "register", (), {"block": [one]}))
    for operation in (Operation.ENCRYPT, Operation.DECRYPT):
        for one in (*PARAMETERS, *STRAYS):
            given = structure(Tag.CRYPTOGRAPHIC_PARAMETERS, [one])
            yield Case(f"{format_name(operation)} parameter {spell(one)}", partial(try_payload, operation, given))
    for place, extras in (("header", HEADER), ("beside", BATCH_ITEM)):
        for one in (*extras, *STRAYS):
            yield Case(f"Message {place} {spell(one)}", partial(try_message, {place: [one]}))


def list_cases(*, in_all_versions):
    """Otherwise each case has one version of KMIP 1 and one of KMIP 2, in turn."""
    for number, case in enumerate(list_plain_cases()):
        for version in VERSIONS if in_all_versions else (VERSIONS[number % 2], VERSIONS[2 + number % 5]):
            yield replace(case, version=version)
