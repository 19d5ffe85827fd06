"""Reads Cryptographic Parameters: those of the request, or else the first that the object has. Pure.

The `choose_*` functions run inside a pipeline call, after its authorization, and so raise only InvalidField.
"""

from collections.abc import Mapping
from enum import IntEnum
from typing import Any

from qkms_node.api.convert.kmip_objects import KmipRecord
from qkms_node.api.convert.mechanisms import (
    OAEP_HASHES,
    PKCS1V15,
    PSS,
    TAG_BYTES,
    Aes,
    AesMode,
    AesPadding,
    Oaep,
    SignatureOptions,
)
from qkms_node.errors import InvalidField
from qkms_node.frontends.kmip.attributes import list_stored
from qkms_node.frontends.kmip.enumerations import Algorithm, Hashing, Mode, Padding, SignatureAlgorithm
from qkms_node.frontends.kmip.fields import (
    check_fields,
    declare,
    format_name,
    format_tag,
    is_empty,
    refuse_repeats,
)
from qkms_node.frontends.kmip.tags import Tag
from qkms_node.frontends.kmip.ttlv import Item, Malformed, Type, structure

_IV_PARTS = (Tag.FIXED_FIELD_LENGTH, Tag.INVOCATION_FIELD_LENGTH)
_GCM_COUNTER = {Tag.COUNTER_LENGTH: 32, Tag.INITIAL_COUNTER_VALUE: 1}
PARAMETERS = declare(
    "Cryptographic Parameters",
    *(Tag.CRYPTOGRAPHIC_ALGORITHM, Tag.BLOCK_CIPHER_MODE, Tag.PADDING_METHOD, Tag.HASHING_ALGORITHM),
    *(Tag.KEY_ROLE_TYPE, Tag.DIGITAL_SIGNATURE_ALGORITHM, Tag.RANDOM_IV, Tag.IV_LENGTH, Tag.TAG_LENGTH),
    *(Tag.SALT_LENGTH, Tag.MASK_GENERATOR, Tag.MASK_GENERATOR_HASHING_ALGORITHM, Tag.P_SOURCE, Tag.TRAILER_FIELD),
    *_IV_PARTS,
    *_GCM_COUNTER,
    notes={
        **dict.fromkeys(_IV_PARTS, "needs the whole IV in the request"),
        **{tag: f"is {value}, as in GCM" for tag, value in _GCM_COUNTER.items()},
        Tag.BLOCK_CIPHER_MODE: "GCM (the default), CBC, ECB, NIST Key Wrap, AES Key Wrap Padding",
        Tag.PADDING_METHOD: "CBC and ECB: None, PKCS5, ANSI X9.23. GCM never pads. RSA: OAEP to encrypt; "
        "PSS or PKCS1 v1.5 to sign",
        Tag.HASHING_ALGORITHM: "SHA-1, SHA-2, and except for OAEP SHA-3; for RSA, the default is SHA-256",
        Tag.KEY_ROLE_TYPE: "describes the key, and has no effect",
        Tag.RANDOM_IV: "the default if the request has no IV",
        Tag.IV_LENGTH: "in bits; a number below 64 counts bytes, as some clients do",
        Tag.TAG_LENGTH: "12 to 16 bytes; a number from 96 counts bits",
        Tag.SALT_LENGTH: "by default, as long as the hash to sign, and any length to verify",
        Tag.MASK_GENERATOR_HASHING_ALGORITHM: "by default the Hashing Algorithm, which it must be for PSS",
    },
)

_MODES = {
    Mode.GCM: AesMode.GCM,
    Mode.CBC: AesMode.CBC,
    Mode.ECB: AesMode.ECB,
    Mode.NIST_KEY_WRAP: AesMode.KEY_WRAP,
    Mode.AES_KEY_WRAP_PADDING: AesMode.KEY_WRAP_WITH_PADDING,
}
_WRAPPING_MODES = {mode: _MODES[mode] for mode in (Mode.NIST_KEY_WRAP, Mode.AES_KEY_WRAP_PADDING)}
_PADDINGS = {
    Padding.NONE: None,
    Padding.PKCS5: AesPadding.PKCS7,
    Padding.ANSI_X923: AesPadding.ANSI_X923,
}
_HASHES = {
    Hashing.SHA_1: "sha1",
    **{Hashing[f"SHA_{bits}"]: f"sha2-{bits}" for bits in (224, 256, 384, 512)},
    **{Hashing[f"SHA3_{bits}"]: f"sha3-{bits}" for bits in (224, 256, 384, 512)},
}
_OAEP_HASHES = {number: name for number, name in _HASHES.items() if name in OAEP_HASHES}
_HMACS = {Algorithm["HMAC_" + number.name.replace("SHA_", "SHA")]: name for number, name in _HASHES.items()}
_SIGNATURES = {SignatureAlgorithm.RSASSA_PSS: (PSS, "")} | {
    algorithm: (PKCS1V15, name)
    for number, name in _HASHES.items()
    for algorithm in SignatureAlgorithm
    if algorithm.name == number.name.replace("SHA_", "SHA") + "_WITH_RSA_ENCRYPTION"
}
_USUAL_HASH = "sha2-256"
_MGF1, _TRAILERS = 1, (0xBC, 1)
"""PKCS #1 calls the trailer 0xBC number 1."""


class _Fields:
    """The Cryptographic Parameters that apply to a request. Each can be taken once.

    Parameters stored with the object may be left over, because they may describe other uses. Those of a request
    must all be used.
    """

    def __init__(self, given: Item | None, record: KmipRecord | None = None) -> None:
        self.are_stored = given is None or given.value == ()
        try:
            stored = list_stored(record, Tag.CRYPTOGRAPHIC_PARAMETERS) if record and self.are_stored else []
        except Malformed:
            raise InvalidField(PARAMETERS.name, "are damaged in the object's labels; send them") from None
        item = stored[0] if stored else given or structure(Tag.CRYPTOGRAPHIC_PARAMETERS, [])
        if item.kind is not Type.STRUCTURE:
            raise InvalidField(PARAMETERS.name, "must be a structure")
        check_fields(PARAMETERS, item)
        refuse_repeats(item)
        self._left = {
            one.tag: one
            for one in item.members()
            if format_tag(one.tag) in PARAMETERS.honoured and not is_empty(one)
        }
        self._left.pop(Tag.KEY_ROLE_TYPE, None)

    def take(self, tag: Tag, kind: Type, default: Any = None) -> Any:
        item = self._left.pop(tag, None)
        if item is not None and item.kind is not kind:
            raise InvalidField(format_tag(tag), f"has type {item.kind.name}, not {kind.name}")
        return default if item is None else item.value

    def pick[Name: IntEnum, T](self, tag: Tag, choices: Mapping[Name, T], default: T) -> T:
        number = self.take(tag, Type.ENUMERATION)
        if number is not None and number not in choices:
            whose = " of the object" if self.are_stored else ""
            raise InvalidField(format_tag(tag) + whose, f"must be {' or '.join(map(format_name, choices))} here")
        return default if number is None else choices[number]

    def expect(self, tag: Tag, only: IntEnum) -> None:
        self.pick(tag, {only: None}, None)

    def finish(self, what: str) -> None:
        for tag, item in () if self.are_stored else self._left.items():
            if item.value is not False and (tag, item.value) != (Tag.PADDING_METHOD, Padding.NONE):
                raise InvalidField(format_tag(tag), f"has no meaning for {what}; leave it out")


def choose_cipher(message: Item, decrypts: bool, record: KmipRecord) -> Aes | Oaep:
    """For Encrypt and Decrypt. `message`: the payload, whose fields have the right types."""
    given = message.get(Tag.CRYPTOGRAPHIC_PARAMETERS)
    iv, aad, tag = (
        message.read(one, Type.BYTES, b"")
        for one in (
            Tag.IV_COUNTER_NONCE,
            Tag.AUTHENTICATED_ENCRYPTION_ADDITIONAL_DATA,
            Tag.AUTHENTICATED_ENCRYPTION_TAG,
        )
    )
    if record.restrictions.lenient and iv and len(tag) == TAG_BYTES and _allows_gcm(given):
        return Aes(AesMode.GCM, iv=iv, aad=aad)  # as earlier releases encrypted, whatever was asked
    fields = _Fields(given, record)
    if record.shape.algorithm == Algorithm.RSA:
        if iv or aad or tag:
            raise InvalidField("Request Payload", "has an IV, additional data or a tag, which RSA does not take")
        return _read_oaep(fields)
    fields.expect(Tag.CRYPTOGRAPHIC_ALGORITHM, Algorithm.AES)
    mode = fields.pick(Tag.BLOCK_CIPHER_MODE, _MODES, AesMode.GCM)
    padding = None
    tag_bytes = TAG_BYTES
    iv_bytes = 0
    if mode is AesMode.GCM:
        length = fields.take(Tag.TAG_LENGTH, Type.INTEGER, tag_bytes)
        tag_bytes = length // 8 if length >= 96 and not length % 8 else length
    elif aad or tag:
        raise InvalidField("Block Cipher Mode", "must be GCM for additional data or a tag")
    if mode in (AesMode.CBC, AesMode.ECB):
        padding = fields.pick(Tag.PADDING_METHOD, _PADDINGS, None)
    if mode in (AesMode.CBC, AesMode.GCM):
        may_draw = fields.take(Tag.RANDOM_IV, Type.BOOLEAN, True) and not decrypts
        if not iv and not may_draw:
            raise InvalidField("IV/Counter/Nonce", "is missing", attribute="IV/Counter/Nonce")
        iv_bytes = _read_iv_length(fields, iv)
    _check_counter(fields, iv)
    if mode is not AesMode.GCM:  # for GCM, what is left is a padding or a parameter of RSA, which it cannot use
        fields.finish("this Block Cipher Mode")
    return Aes(mode, padding, iv, iv_bytes, aad, tag_bytes)


def choose_wrapping(given: Item | None, record: KmipRecord) -> Aes | Oaep:
    """For wrapping and unwrapping with the object `record`."""
    fields = _Fields(given, record)
    if record.shape.algorithm == Algorithm.RSA:
        return _read_oaep(fields)
    fields.expect(Tag.CRYPTOGRAPHIC_ALGORITHM, Algorithm.AES)
    mode = fields.pick(Tag.BLOCK_CIPHER_MODE, _WRAPPING_MODES, AesMode.KEY_WRAP)
    fields.finish("key wrap")
    return Aes(mode)


def choose_signature(given: Item | None, digested: bool, record: KmipRecord) -> SignatureOptions:
    """For Sign and Signature Verify."""
    fields = _Fields(given, record)
    fields.expect(Tag.CRYPTOGRAPHIC_ALGORITHM, Algorithm.RSA)
    named_padding, named_hash = fields.pick(Tag.DIGITAL_SIGNATURE_ALGORITHM, _SIGNATURES, ("", ""))
    paddings = {Padding.PSS: PSS, Padding.PKCS1_V1_5: PKCS1V15}
    padding = fields.pick(Tag.PADDING_METHOD, paddings, named_padding or PSS)
    hash_name = fields.pick(Tag.HASHING_ALGORITHM, _HASHES, named_hash or _USUAL_HASH)
    if named_padding not in ("", padding) or named_hash not in ("", hash_name):
        raise InvalidField("Digital Signature Algorithm", "contradicts Padding Method or Hashing Algorithm")
    salt = None
    if padding == PSS:
        if _read_mask_hash(fields, _HASHES, hash_name) != hash_name:
            raise InvalidField("Mask Generator Hashing Algorithm", "must be the Hashing Algorithm for PSS")
        if fields.take(Tag.TRAILER_FIELD, Type.INTEGER, _TRAILERS[0]) not in _TRAILERS:
            raise InvalidField("Trailer Field", "must be 0xBC")
        if (salt := fields.take(Tag.SALT_LENGTH, Type.INTEGER)) is not None and salt < 0:
            raise InvalidField("Salt Length", "must not be negative")
    fields.finish("this signature")
    return SignatureOptions(digested, hash_name=hash_name, padding=padding, salt=salt)


def choose_mac(given: Item | None, record: KmipRecord) -> str:
    """Returns the hash of an HMAC. An HMAC key has its own; for other keys, the parameters must name one."""
    fields = _Fields(given, record)
    algorithm = record.shape.algorithm
    own = {number: name for number, name in _HMACS.items() if number == algorithm}
    hash_name = fields.pick(Tag.CRYPTOGRAPHIC_ALGORITHM, own or _HMACS, next(iter(own.values()), ""))
    if not hash_name:
        raise InvalidField(PARAMETERS.name, "must name an HMAC as the Cryptographic Algorithm")
    if not fields.are_stored and fields.pick(Tag.HASHING_ALGORITHM, _HASHES, hash_name) != hash_name:
        raise InvalidField("Hashing Algorithm", "contradicts the Cryptographic Algorithm")
    fields.finish("HMAC")
    return hash_name


def choose_hash(given: Item | None) -> str:
    """For Hash."""
    fields = _Fields(given)
    if not (hash_name := fields.pick(Tag.HASHING_ALGORITHM, _HASHES, "")):
        raise InvalidField("Hashing Algorithm", "is missing")
    fields.finish("a hash")
    return hash_name


def _allows_gcm(given: Item | None) -> bool:
    return given is None or all(one.value == Mode.GCM for one in given.all(Tag.BLOCK_CIPHER_MODE))


def _read_iv_length(fields: _Fields, iv: bytes) -> int:
    length: int = fields.take(Tag.IV_LENGTH, Type.INTEGER) or 8 * len(iv)
    if iv and length not in (len(iv), 8 * len(iv)):
        raise InvalidField("IV Length", f"is {length}, but the IV has {8 * len(iv)} bits")
    if not iv and length >= 64 and length % 8:
        raise InvalidField("IV Length", "must be a multiple of 8 bits")
    return len(iv) or (length if length < 64 else length // 8)


def _check_counter(fields: _Fields, iv: bytes) -> None:
    for tag in _IV_PARTS:
        if fields.take(tag, Type.INTEGER) and not iv:
            raise InvalidField(
                format_tag(tag), "is not supported for an IV that the node draws; send the whole IV"
            )
    for tag, value in _GCM_COUNTER.items():
        if fields.take(tag, Type.INTEGER) not in (None, 0, value):
            raise InvalidField(format_tag(tag), f"must be {value}")


def _read_oaep(fields: _Fields) -> Oaep:
    fields.expect(Tag.CRYPTOGRAPHIC_ALGORITHM, Algorithm.RSA)
    fields.expect(Tag.PADDING_METHOD, Padding.OAEP)
    hash_name = fields.pick(Tag.HASHING_ALGORITHM, _OAEP_HASHES, _USUAL_HASH)
    oaep = Oaep(
        hash_name, _read_mask_hash(fields, _OAEP_HASHES, hash_name), fields.take(Tag.P_SOURCE, Type.BYTES, b"")
    )
    fields.finish("OAEP")
    return oaep


def _read_mask_hash(fields: _Fields, choices: Mapping[Hashing, str], default: str) -> str:
    if fields.take(Tag.MASK_GENERATOR, Type.ENUMERATION, _MGF1) != _MGF1:
        raise InvalidField("Mask Generator", "must be MGF1")
    return fields.pick(Tag.MASK_GENERATOR_HASHING_ALGORITHM, choices, default)
