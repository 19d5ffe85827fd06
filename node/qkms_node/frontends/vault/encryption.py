"""`transit/encrypt`, `decrypt`, `rewrap` and `datakey`.

Ciphertexts are those of CryptoService behind `vault:vN:`, so either API can decrypt what the other encrypted.
"""

from typing import Any

from qkms.v1 import crypto_pb2 as pb
from qkms.v1 import key_pb2
from qkms_node.api.call import new_id
from qkms_node.api.handlers.transit import DataKeyRequest
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.frontends.vault import fields
from qkms_node.frontends.vault.fields import Body
from qkms_node.frontends.vault.items import build_envelope, call_each
from qkms_node.frontends.vault.keys import DEFAULT_TYPE, TYPES, key_name
from qkms_node.frontends.vault.responses import Envelope
from qkms_node.frontends.vault.routes import WRITE, Route, VaultRequest

DATA_KEY_BITS = (128, 256, 512)


async def encrypt(call: VaultRequest) -> Envelope:
    """Encrypts; creates the key if there is none and the caller may create it, as Vault does."""
    api, caller, body = call.api, call.caller, call.body
    name = call.key_id

    def decode(item: Body) -> pb.EncryptRequest:
        for unknown in ("nonce", "convergent_encryption"):
            if item.get(unknown):
                raise InvalidField(unknown, "is not supported: every encryption here is randomised")
        if "plaintext" not in item:
            raise InvalidField("plaintext", "is missing")
        return pb.EncryptRequest(plaintext=fields.read_bytes(item, "plaintext"), **_read_binding(name, item))

    results = await call_each(api.pipeline, caller, api.crypto.Encrypt, body, decode, _encode_ciphertext)
    if any(isinstance(result, QkmsError) and result.code == "KEY_NOT_FOUND" for result in results):
        algorithm = TYPES.get(fields.text(body, "type") or DEFAULT_TYPE, TYPES[DEFAULT_TYPE])
        creation = key_pb2.CreateKeyRequest(
            request_id=new_id(), key_id=name, algorithm=algorithm, deletion_protection=True
        )
        try:
            await api.pipeline.call(caller, api.keys.CreateKey, creation)
        except QkmsError as error:
            if error.code != "KEY_EXISTS":  # another request has just created it
                raise
        results = await call_each(api.pipeline, caller, api.crypto.Encrypt, body, decode, _encode_ciphertext)
    return build_envelope(body, results)


async def decrypt(call: VaultRequest) -> Envelope:
    """Decrypts."""
    api, caller, body = call.api, call.caller, call.body
    name = call.key_id

    def decode(item: Body) -> pb.DecryptRequest:
        version, ciphertext = fields.decode_versioned("ciphertext", fields.text(item, "ciphertext"))
        return pb.DecryptRequest(ciphertext=ciphertext, version=version, **_read_binding(name, item))

    return build_envelope(
        body, await call_each(api.pipeline, caller, api.crypto.Decrypt, body, decode, _encode_plaintext)
    )


async def rewrap(call: VaultRequest) -> Envelope:
    """Encrypts again with the latest version."""
    api, caller, body = call.api, call.caller, call.body
    name = call.key_id

    def decode(item: Body) -> pb.RewrapRequest:
        _, ciphertext = fields.decode_versioned("ciphertext", fields.text(item, "ciphertext"))
        return pb.RewrapRequest(ciphertext=ciphertext, **_read_binding(name, item))

    return build_envelope(
        body, await call_each(api.pipeline, caller, api.crypto.Rewrap, body, decode, _encode_ciphertext)
    )


async def generate_data_key(call: VaultRequest) -> Envelope:
    """Generates a key and encrypts it; `kind` is plaintext or wrapped."""
    api, caller, body = call.api, call.caller, call.body
    kind = fields.text(body, "kind")
    name = call.key_id
    if kind not in ("plaintext", "wrapped"):
        raise InvalidField("type", "must be plaintext or wrapped")
    bits = fields.number(body, "bits", 256)
    if bits not in DATA_KEY_BITS:
        raise InvalidField("bits", f"must be one of {', '.join(map(str, DATA_KEY_BITS))}")
    request = DataKeyRequest(key_name(name), fields.context(body), bits // 8)
    key, ciphertext, version = await api.pipeline.call(caller, api.transit.generate_data_key, request)
    data = {"ciphertext": fields.encode_versioned(version, ciphertext), "key_version": version}
    return Envelope(data | {"plaintext": fields.encode_base64(key)} if kind == "plaintext" else data)


def _read_binding(name: str, item: Body) -> dict[str, Any]:
    """The key, and everything that a ciphertext is bound to."""
    bound: dict[str, Any] = {"name": key_name(name)}
    if "context" in item:
        bound["context"] = fields.context(item)
    if "associated_data" in item:
        bound["additional_authenticated_data"] = fields.read_bytes(item, "associated_data")
    return bound


def _encode_ciphertext(response: pb.EncryptResponse | pb.RewrapResponse) -> dict[str, Any]:
    version = response.version
    return {"ciphertext": fields.encode_versioned(version, response.ciphertext), "key_version": version}


def _encode_plaintext(response: pb.DecryptResponse) -> dict[str, Any]:
    return {"plaintext": fields.encode_base64(response.plaintext)}


ROUTES = (
    Route(
        WRITE,
        "MOUNT/encrypt/{name}",
        encrypt,
        "plaintext context associated_data type nonce convergent_encryption "
        "batch_input partial_failure_response_code",
    ),
    Route(
        WRITE,
        "MOUNT/decrypt/{name}",
        decrypt,
        "ciphertext context associated_data batch_input partial_failure_response_code",
    ),
    Route(
        WRITE,
        "MOUNT/rewrap/{name}",
        rewrap,
        "ciphertext context associated_data batch_input partial_failure_response_code",
    ),
    Route(WRITE, "MOUNT/datakey/{kind}/{name}", generate_data_key, "bits context"),
)
