"""`transit/sign`, `hmac` and `verify`. `algorithm`: the hash, if the path names it.

In Vault every key computes HMACs. Here, keys of type hmac and keys for encryption do.
"""

from base64 import urlsafe_b64encode
from typing import Any

from qkms_node.api.handlers.transit import Message
from qkms_node.errors import InvalidField
from qkms_node.frontends.vault import fields, hashes
from qkms_node.frontends.vault.fields import Body
from qkms_node.frontends.vault.items import build_envelope, call_each, read_items
from qkms_node.frontends.vault.keys import key_name
from qkms_node.frontends.vault.responses import Envelope
from qkms_node.frontends.vault.routes import WRITE, Route, VaultRequest

_OPTIONS = (
    "hash_algorithm algorithm prehashed signature_algorithm marshaling_algorithm "
    "batch_input partial_failure_response_code"
)
_URL_SAFE = str.maketrans("-_", "+/")


async def sign(call: VaultRequest) -> Envelope:
    """Signs messages, or hashes of them if `prehashed`."""
    api, caller, body = call.api, call.caller, call.body
    name = call.key_id
    algorithm = fields.text(body, "urlalgorithm")
    hash_name, prehashed, jws = _read_options(body, algorithm)
    version = fields.number(body, "key_version")

    def decode(item: Body) -> Message:
        return Message(key_name(name), version, fields.read_bytes(item, "input"), hash_name, b"", prehashed, jws)

    def encode(response: tuple[bytes, int]) -> dict[str, Any]:
        signature, number = response
        text = urlsafe_b64encode(signature).decode().rstrip("=") if jws else fields.encode_base64(signature)
        return {"signature": f"{fields.MARK}{number}:{text}", "key_version": number}

    return build_envelope(body, await call_each(api.pipeline, caller, api.transit.sign, body, decode, encode))


async def mac(call: VaultRequest) -> Envelope:
    """Computes HMACs."""
    api, caller, body = call.api, call.caller, call.body
    name = call.key_id
    algorithm = fields.text(body, "urlalgorithm")
    hash_name, version = _read_mac_hash(body, algorithm), fields.number(body, "key_version")

    def decode(item: Body) -> Message:
        return Message(key_name(name), version, fields.read_bytes(item, "input"), hash_name)

    def encode(response: tuple[bytes, int]) -> dict[str, Any]:
        return {"hmac": fields.encode_versioned(response[1], response[0])}

    return build_envelope(body, await call_each(api.pipeline, caller, api.transit.mac, body, decode, encode))


async def verify(call: VaultRequest) -> Envelope:
    """Verifies signatures or HMACs."""
    api, caller, body = call.api, call.caller, call.body
    name = call.key_id
    algorithm = fields.text(body, "urlalgorithm")
    if all(item.get("hmac") for item in read_items(body)):
        field, operation = "hmac", api.transit.verify_mac
        hash_name, prehashed, jws = _read_mac_hash(body, algorithm), False, False
    else:
        field, operation = "signature", api.transit.verify
        hash_name, prehashed, jws = _read_options(body, algorithm)

    def decode(item: Body) -> Message:
        text = fields.text(item, field)
        if jws:
            head, _, tail = text.rpartition(":")
            text = f"{head}:{tail.translate(_URL_SAFE)}{'=' * (-len(tail) % 4)}"
        version, proof = fields.decode_versioned(field, text)
        return Message(key_name(name), version, fields.read_bytes(item, "input"), hash_name, proof, prehashed, jws)

    results = await call_each(api.pipeline, caller, operation, body, decode, lambda valid: {"valid": valid})
    return build_envelope(body, results)


def _read_mac_hash(body: Body, algorithm: str) -> str:
    return hashes.check_name("algorithm", algorithm or hashes.read_name(body) or hashes.DEFAULT)


def _read_options(body: Body, algorithm: str) -> tuple[str, bool, bool]:
    """The hash of signatures, if the request names one; whether the input is hashed; whether they are for JWS."""
    if fields.text(body, "signature_algorithm") not in ("", "pss"):
        raise InvalidField("signature_algorithm", "must be pss: PKCS #1 v1.5 is not supported")
    form = fields.text(body, "marshaling_algorithm") or "asn1"
    if form not in ("asn1", "jws"):
        raise InvalidField("marshaling_algorithm", "must be asn1 or jws")
    asked = algorithm or hashes.read_name(body)
    return asked and hashes.check_name("hash_algorithm", asked), fields.flag(body, "prehashed"), form == "jws"


ROUTES = (
    Route(
        WRITE,
        "MOUNT/hmac/{name}[/{urlalgorithm}]",
        mac,
        "input key_version algorithm hash_algorithm batch_input partial_failure_response_code",
    ),
    Route(WRITE, "MOUNT/sign/{name}[/{urlalgorithm}]", sign, "input key_version " + _OPTIONS),
    Route(WRITE, "MOUNT/verify/{name}[/{urlalgorithm}]", verify, "input signature hmac " + _OPTIONS),
)
