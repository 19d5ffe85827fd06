"""Converts private keys from common formats to the one that `import_version` takes: unencrypted PKCS #8 in DER.

    from qkms_client import private_keys

    material = private_keys.to_pkcs8(Path("key.pem").read_bytes(), passphrase)

Accepts PEM or DER: PKCS #8 (RFC 5958), encrypted PKCS #8 (RFC 8018), PKCS #1 for RSA,
SEC 1 for elliptic curves, PKCS #12, and the format of ssh-keygen. Unencrypted PKCS #8 is passed
on unchanged: the node checks it, and knows algorithms that the library here does not.
For encrypted OpenSSH keys, if the package bcrypt is not installed, the error says how to convert them.
"""

import base64
import binascii
import re
from importlib.util import find_spec
from typing import Any

from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_der_private_key,
    load_pem_private_key,
    load_ssh_private_key,
    pkcs12,
)

from qkms.crypto import der
from qkms.crypto.unreadable import UNREADABLE, explain_expanded_key
from qkms.errors import InvalidInput
from qkms.fs.passphrases import (
    list_candidates,
)
from qkms.fs.pem import is_pem, normalize_pem
from qkms_client.errors import PrivateKeyInvalid
from qkms_client.types.arguments import Octets, checked

OPENING = 'cp KEY COPY && ssh-keygen -p -N "" -f COPY'
TAKING_OUT = "openssl pkcs12 -in KEY -nocerts -out COPY"
NAMING = "openssl pkey -in KEY -ec_param_enc named_curve -out COPY"
"""Shell commands that error messages suggest: they convert the file KEY to COPY, which can be read."""

_BLOCK = re.compile(rb"-----BEGIN ([A-Z0-9 ]*PRIVATE KEY)-----(.*?)-----END \1-----", re.DOTALL)
_BEGIN = b"-----BEGIN "
_OF_OPENSSL = (b"RSA PRIVATE KEY", b"EC PRIVATE KEY")
_OF_OPENSSH = b"OPENSSH PRIVATE KEY"
_PKCS12_IN_BER = bytes.fromhex("308002010330")  # of indefinite length, as NSS and Bouncy Castle write it
_KEY_BAG = re.compile(re.escape(bytes.fromhex("060b2a864886f70d010c0a01")) + b"[\x01\x02]")
"""The object identifiers of keyBag and pkcs8ShroudedKeyBag (RFC 7292, 4.2). Usual programs leave them in clear."""
_OPENSSH_IN_CLEAR = b"openssh-key-v1\0\0\0\0\4none"


class _FormUnsupported(PrivateKeyInvalid):
    """The passphrase is right, but the decrypted key cannot be read."""


@checked
def needs_passphrase(data: Octets) -> bool:
    """Whether the private key is encrypted. Raises PrivateKeyInvalid."""
    data = bytes(data)
    if is_pkcs12(data):
        try:
            pkcs12.load_pkcs12(data, None)
        except UNREADABLE:
            return True
        return False
    if not is_pem(data):
        return _is_encrypted(data)
    label, body = _block(data)
    if label == _OF_OPENSSH:
        return _is_encrypted_by_openssh(body)
    return label == b"ENCRYPTED PRIVATE KEY" or b"Proc-Type: 4,ENCRYPTED" in body


@checked
def to_pkcs8(data: Octets, passphrase: Octets | None = None) -> bytes:
    """Converts a private key to PKCS #8 in DER. Returns data in no known format unchanged. Secret.

    `passphrase` may be the content of its file. Raises PrivateKeyInvalid.
    """
    data = bytes(data)
    if not needs_passphrase(data):
        return _convert(data, None)
    if not passphrase:
        raise PrivateKeyInvalid("the private key is encrypted, and no passphrase was given")
    *earlier, last = dict.fromkeys([*list_candidates(bytes(passphrase)), bytes(passphrase)])
    for candidate in earlier:
        try:
            return _convert(data, candidate)
        except _FormUnsupported:
            raise
        except PrivateKeyInvalid:
            continue
    return _convert(data, last)


def _convert(data: bytes, secret: bytes | None) -> bytes:
    if is_pkcs12(data):
        return _from_pkcs12(data, secret)
    if not is_pem(data):
        return _from_der(data, secret)
    label, body = _block(data)
    if label in (*_OF_OPENSSL, _OF_OPENSSH):
        return _load(_BEGIN + label + b"-----" + body + b"-----END " + label + b"-----\n", secret)
    if label not in (b"PRIVATE KEY", b"ENCRYPTED PRIVATE KEY"):
        raise PrivateKeyInvalid(f"the cluster supports no algorithm of the PEM type {label.decode()}")
    return _from_der(_decode_base64(body), secret)


def _decode_base64(body: bytes) -> bytes:
    try:
        return base64.b64decode(b"".join(body.split()), validate=True)
    except binascii.Error:
        raise PrivateKeyInvalid("the PEM block is damaged: it is not base64") from None


def _is_encrypted_by_openssh(body: bytes) -> bool:
    encrypted = not _decode_base64(body).startswith(_OPENSSH_IN_CLEAR)
    if encrypted and find_spec("bcrypt") is None:
        raise PrivateKeyInvalid(
            "an OpenSSH key with a passphrase needs the package bcrypt; install it, "
            f"or give a copy without the passphrase, and delete that copy afterwards: {OPENING}"
        )
    return encrypted


def _from_pkcs12(data: bytes, passphrase: bytes | None) -> bytes:
    if (count := len(_KEY_BAG.findall(data))) > 1:  # the library would return the first
        raise PrivateKeyInvalid(
            f"the PKCS #12 file has {count} private keys, but must have exactly one; extract them, and keep only "
            f"the right one in the copy: {TAKING_OUT}"
        )
    try:
        if passphrase and b"\0" in passphrase:
            raise ValueError("the library panics on a zero byte")
        key = pkcs12.load_pkcs12(data, passphrase).key
    except UNREADABLE:
        raise PrivateKeyInvalid(
            "cannot read the PKCS #12 file: the passphrase is wrong, or the file is damaged or uses an "
            f"unsupported algorithm, such as ML-DSA; in that case, extract the key first: {TAKING_OUT}"
        ) from None
    if key is None:
        raise PrivateKeyInvalid("the PKCS #12 file has no private key; export it again with its key")
    return _encode(key)


def _from_der(data: bytes, passphrase: bytes | None) -> bytes:
    if passphrase is None and not _is_of_openssl(data):
        return data
    return _load(data, passphrase)


def _load(data: bytes, passphrase: bytes | None) -> bytes:
    load_openssl = load_pem_private_key if is_pem(data) else load_der_private_key
    load = load_ssh_private_key if _OF_OPENSSH in data[:64] else load_openssl
    try:
        # The node checks RSA's numbers.
        key = load(data, passphrase, unsafe_skip_rsa_key_validation=True)
    except UNREADABLE as error:
        # Not chained: the library's message may quote the key.
        if passphrase and (problem := explain_expanded_key(error, is_encrypted=True)):
            raise _FormUnsupported(f"the private key {problem}") from None
        reason = "it is damaged, or its algorithm is not supported in this format"
        if b"EC PRIVATE KEY" in data or _tags(data) == [der.INTEGER, der.OCTET_STRING]:
            reason += f"; if it has explicit curve parameters, convert them to a named curve: {NAMING}"
        if passphrase is not None:
            reason = f"the passphrase is wrong, or {reason}"
        raise PrivateKeyInvalid(f"cannot read the private key: {reason}") from None
    return _encode(key)


def _encode(key: Any) -> bytes:
    try:
        return bytes(key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption()))
    except UNREADABLE:  # such as ssh-mldsa44-ed25519, which has no form in PKCS #8
        name = type(key).__name__.removesuffix("PrivateKey")
        raise _FormUnsupported(f"the private key has the algorithm {name}, which the cluster lacks") from None


def _block(data: bytes) -> tuple[bytes, bytes]:
    found = _BLOCK.findall(normalize_pem(data))
    if len(found) != 1:
        raise PrivateKeyInvalid(f"the PEM file has {len(found)} private keys, but must have exactly one")
    label, body = found[0]
    return label, body


def is_der(data: bytes) -> bool:
    """Whether `data` is a DER structure that begins like a key or a certificate."""
    tags = _tags(data)
    return len(tags) == 2 and tags[0] in (der.INTEGER, der.SEQUENCE)


def _is_encrypted(data: bytes) -> bool:
    """Whether `data` begins like EncryptedPrivateKeyInfo."""
    return _tags(data)[:2] == [der.SEQUENCE, der.OCTET_STRING]


def _is_of_openssl(data: bytes) -> bool:
    """Whether `data` begins like PKCS #1 or SEC 1."""
    return _tags(data)[:2] in ([der.INTEGER, der.INTEGER], [der.INTEGER, der.OCTET_STRING])


def is_pkcs12(data: bytes) -> bool:
    """Whether `data` begins like PFX version 3; private keys have other version numbers."""
    if data.startswith(_PKCS12_IN_BER):
        return True
    try:
        version, rest = der.first(der.whole(data, der.SEQUENCE), der.INTEGER)
    except InvalidInput:
        return False
    return version == b"\3" and der.begins_with(rest, der.SEQUENCE)


def _tags(data: bytes) -> list[int]:
    """The tags of the first two elements of a SEQUENCE; empty if `data` is something else."""
    try:
        rest = der.whole(data, der.SEQUENCE)
        tags: list[int] = []
        while rest and len(tags) < 2:
            tags.append(rest[0])
            _, rest = der.first(rest, rest[0])
        return tags
    except InvalidInput:
        return []
