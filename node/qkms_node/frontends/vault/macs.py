"""`transit/hmac`, and `transit/verify` for its results.

In Vault every key can do this. Here, a key of type hmac does it by itself, and one for encryption by a key derived
from it.
"""

import hmac
from collections.abc import Callable, Sequence

from qkms.v1 import crypto_pb2 as pb
from qkms.v1 import key_pb2
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.frontends.vault import fields, hashes
from qkms_node.frontends.vault.answers import Answer
from qkms_node.frontends.vault.fields import Body
from qkms_node.frontends.vault.items import Results, answer_each, attempted, call_each
from qkms_node.frontends.vault.keys import HMAC_CONTEXT, HMAC_KEY_BYTES, key_name
from qkms_node.rpc.local_calls import LocalCalls


class Macs:
    """Computes and verifies MACs for one caller at a time."""

    def __init__(self, calls: LocalCalls) -> None:
        self._calls = calls

    async def make(self, principal: str, name: str, algorithm: str, body: Body) -> Answer:
        """Computes MACs."""
        digest = hashes.known("algorithm", algorithm or hashes.asked(body) or hashes.DEFAULT)
        asked = fields.number(body, "key_version")

        async def work(items: Sequence[Body]) -> Results:
            if not await self._derives(principal, name, digest):
                return await call_each(
                    self._calls,
                    principal,
                    "CryptoService/Mac",
                    items,
                    lambda item: pb.MacRequest(
                        name=key_name(name), version=asked, data=fields.octets(item, "input")
                    ),
                    lambda made: {"hmac": fields.sealed(made.version, made.mac)},
                )
            key, version = await self._derived(principal, name, asked)
            return [
                attempted(
                    lambda item: {"hmac": fields.sealed(version, _mac(key, digest)(fields.octets(item, "input")))},
                    item,
                )
                for item in items
            ]

        return await answer_each(body, work)

    async def verify(self, principal: str, name: str, algorithm: str, body: Body) -> Answer:
        """Verifies MACs."""
        digest = hashes.known("algorithm", algorithm or hashes.asked(body) or hashes.DEFAULT)

        async def work(items: Sequence[Body]) -> Results:
            if await self._derives(principal, name, digest):
                return [await self._checked(principal, name, digest, item) for item in items]
            return await call_each(
                self._calls,
                principal,
                "CryptoService/VerifyMac",
                items,
                lambda item: _verification(name, item),
                lambda found: {"valid": found.valid},
            )

        return await answer_each(body, work)

    async def _checked(self, principal: str, name: str, digest: str, item: Body) -> dict[str, bool] | QkmsError:
        try:
            version, mac = fields.opened("hmac", fields.text(item, "hmac"))
            key, _ = await self._derived(principal, name, version)
            return {"valid": hmac.compare_digest(_mac(key, digest)(fields.octets(item, "input")), mac)}
        except QkmsError as error:
            return error

    async def _derives(self, principal: str, name: str, digest: str) -> bool:
        """Whether the MAC key is derived. Raises InvalidField for keys that can do neither."""
        request = key_pb2.GetKeyRequest(name=key_name(name))
        key = (await self._calls.call(principal, "KeyService/GetKey", request)).key
        if key.algorithm == key_pb2.AES_256_GCM:
            return True
        own = {key_pb2.HMAC_SHA256: "sha2-256", key_pb2.HMAC_SHA512: "sha2-512"}.get(key.algorithm)
        if own is None:
            raise InvalidField("name", f"{name} is a key for signatures; create one of type hmac")
        if own != digest:
            raise InvalidField("algorithm", f"is {digest}, but {name} is a key for {own}")
        return False

    async def _derived(self, principal: str, name: str, version: int) -> tuple[bytes, int]:
        request = pb.DeriveKeyRequest(
            name=key_name(name), version=version, context=HMAC_CONTEXT, length=HMAC_KEY_BYTES
        )
        made = await self._calls.call(principal, "CryptoService/DeriveKey", request)
        return made.derived_key, made.version


def _mac(key: bytes, digest: str) -> Callable[[bytes], bytes]:
    return lambda data: hmac.digest(key, data, hashes.HASHES[digest])


def _verification(name: str, item: Body) -> pb.VerifyMacRequest:
    version, mac = fields.opened("hmac", fields.text(item, "hmac"))
    return pb.VerifyMacRequest(name=key_name(name), version=version, data=fields.octets(item, "input"), mac=mac)
