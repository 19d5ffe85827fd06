"""`transit/encrypt`, `decrypt`, `rewrap` and `datakey`.

Ciphertexts are those of CryptoService behind `vault:vN:`, so either API can open what the other sealed.
"""

import secrets
from collections.abc import Sequence
from typing import Any

from google.protobuf.message import Message

from qkms.v1 import crypto_pb2 as pb
from qkms.v1 import key_pb2
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.frontends.vault import fields
from qkms_node.frontends.vault.answers import Answer
from qkms_node.frontends.vault.fields import Body
from qkms_node.frontends.vault.items import Results, answer_each, call_each
from qkms_node.frontends.vault.keys import DEFAULT_TYPE, TYPES, key_name
from qkms_node.rpc.local_calls import LocalCalls

DATA_KEY_BITS = (128, 256, 512)


class Encryption:
    """Encrypts and decrypts for one caller at a time."""

    def __init__(self, calls: LocalCalls) -> None:
        self._calls = calls

    async def encrypt(self, principal: str, name: str, body: Body) -> Answer:
        """Encrypts; creates the key if there is none and the caller may create it, as Vault does."""

        def make(item: Body) -> Message:
            for unknown in ("nonce", "convergent_encryption"):
                if item.get(unknown):
                    raise InvalidField(unknown, "is not supported: every encryption here is randomised")
            if "plaintext" not in item:
                raise InvalidField("plaintext", "is missing")
            return pb.EncryptRequest(plaintext=fields.octets(item, "plaintext"), **_bound(name, item))

        async def work(items: Sequence[Body]) -> Results:
            return await call_each(self._calls, principal, "CryptoService/Encrypt", items, make, _sealed)

        async def work_or_create(items: Sequence[Body]) -> Results:
            results = await work(items)
            if not any(isinstance(result, QkmsError) and result.code == "KEY_NOT_FOUND" for result in results):
                return results
            algorithm = TYPES.get(fields.text(body, "type") or DEFAULT_TYPE, TYPES[DEFAULT_TYPE])
            creation = key_pb2.CreateKeyRequest(key_id=name, algorithm=algorithm, deletion_protection=True)
            try:
                await self._calls.change(principal, "KeyService/CreateKey", creation)
            except QkmsError as error:
                if error.code != "KEY_EXISTS":  # another request has just created it
                    raise
            return await work(items)

        return await answer_each(body, work_or_create)

    async def decrypt(self, principal: str, name: str, body: Body) -> Answer:
        """Decrypts."""

        def make(item: Body) -> Message:
            version, ciphertext = fields.opened("ciphertext", fields.text(item, "ciphertext"))
            return pb.DecryptRequest(ciphertext=ciphertext, version=version, **_bound(name, item))

        async def work(items: Sequence[Body]) -> Results:
            return await call_each(self._calls, principal, "CryptoService/Decrypt", items, make, _plaintext)

        return await answer_each(body, work)

    async def rewrap(self, principal: str, name: str, body: Body) -> Answer:
        """Encrypts again with the latest version."""

        def make(item: Body) -> Message:
            _, ciphertext = fields.opened("ciphertext", fields.text(item, "ciphertext"))
            return pb.RewrapRequest(ciphertext=ciphertext, **_bound(name, item))

        async def work(items: Sequence[Body]) -> Results:
            return await call_each(self._calls, principal, "CryptoService/Rewrap", items, make, _sealed)

        return await answer_each(body, work)

    async def data_key(self, principal: str, kind: str, name: str, body: Body) -> Answer:
        """Generates a key and encrypts it; `kind` is plaintext or wrapped."""
        if kind not in ("plaintext", "wrapped"):
            raise InvalidField("type", "must be plaintext or wrapped")
        bits = fields.number(body, "bits", 256)
        if bits not in DATA_KEY_BITS:
            raise InvalidField("bits", f"must be one of {', '.join(map(str, DATA_KEY_BITS))}")
        context = fields.context(body)
        if bits == 256:
            request = pb.GenerateDataKeyRequest(name=key_name(name), context=context)
            made = await self._calls.call(principal, "CryptoService/GenerateDataKey", request)
            plaintext = made.plaintext
        else:
            plaintext = secrets.token_bytes(bits // 8)
            sealing = pb.EncryptRequest(name=key_name(name), plaintext=plaintext, context=context)
            made = await self._calls.call(principal, "CryptoService/Encrypt", sealing)
        return Answer(_sealed(made) | ({"plaintext": fields.encoded(plaintext)} if kind == "plaintext" else {}))


def _bound(name: str, item: Body) -> dict[str, Any]:
    """The key, and everything that a ciphertext is bound to."""
    return {
        "name": key_name(name),
        "context": fields.context(item),
        "additional_authenticated_data": fields.octets(item, "associated_data"),
    }


def _sealed(response: Any) -> dict[str, Any]:
    return {"ciphertext": fields.sealed(response.version, response.ciphertext), "key_version": response.version}


def _plaintext(response: pb.DecryptResponse) -> dict[str, Any]:
    return {"plaintext": fields.encoded(response.plaintext)}
