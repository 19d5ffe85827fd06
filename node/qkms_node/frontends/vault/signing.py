"""`transit/sign` and `transit/verify` for signatures."""

from base64 import urlsafe_b64encode
from collections.abc import Sequence
from typing import Any

from google.protobuf.message import Message

from qkms.v1 import crypto_pb2 as pb
from qkms.v1 import key_pb2
from qkms_node.errors import InvalidField
from qkms_node.frontends.vault import fields, hashes
from qkms_node.frontends.vault.answers import Answer
from qkms_node.frontends.vault.fields import Body
from qkms_node.frontends.vault.items import Results, answer_each, call_each
from qkms_node.frontends.vault.keys import key_name
from qkms_node.rpc.local_calls import LocalCalls

_URL_SAFE = str.maketrans("-_", "+/")


class Signing:
    """Signs and verifies for one caller at a time."""

    def __init__(self, calls: LocalCalls) -> None:
        self._calls = calls

    async def sign(self, principal: str, name: str, algorithm: str, body: Body) -> Answer:
        """Signs messages, or hashes of them if `prehashed`."""
        jws = await self._manner(principal, name, algorithm, body)
        version = fields.number(body, "key_version")

        def make(item: Body) -> Message:
            return pb.SignRequest(name=key_name(name), version=version, encoding=jws, **_input(body, item))

        def read(response: pb.SignResponse) -> dict[str, Any]:
            made = fields.sealed(response.version, response.signature)
            if jws:
                made = made.rpartition(":")[0] + ":" + urlsafe_b64encode(response.signature).decode().rstrip("=")
            return {"signature": made, "key_version": response.version}

        async def work(items: Sequence[Body]) -> Results:
            return await call_each(self._calls, principal, "CryptoService/Sign", items, make, read)

        return await answer_each(body, work)

    async def verify(self, principal: str, name: str, algorithm: str, body: Body) -> Answer:
        """Verifies signatures."""
        jws = await self._manner(principal, name, algorithm, body)

        def make(item: Body) -> Message:
            text = fields.text(item, "signature")
            if jws:
                head, _, tail = text.rpartition(":")
                text = f"{head}:{tail.translate(_URL_SAFE)}{'=' * (-len(tail) % 4)}"
            version, signature = fields.opened("signature", text)
            given = _input(body, item)
            return pb.VerifyRequest(
                name=key_name(name), version=version, signature=signature, encoding=jws, **given
            )

        async def work(items: Sequence[Body]) -> Results:
            return await call_each(
                self._calls, principal, "CryptoService/Verify", items, make, lambda found: {"valid": found.valid}
            )

        return await answer_each(body, work)

    async def _manner(self, principal: str, name: str, algorithm: str, body: Body) -> Any:
        """The encoding of signatures. Raises InvalidField for a manner of signing that the key does not have."""
        if fields.text(body, "signature_algorithm") not in ("", "pss"):
            raise InvalidField("signature_algorithm", "must be pss: PKCS #1 v1.5 is not supported")
        form = fields.text(body, "marshaling_algorithm") or "asn1"
        if form not in ("asn1", "jws"):
            raise InvalidField("marshaling_algorithm", "must be asn1 or jws")
        asked = algorithm or hashes.asked(body)
        if asked:
            request = key_pb2.GetKeyRequest(name=key_name(name))
            key = (await self._calls.call(principal, "KeyService/GetKey", request)).key
            own = "sha2-384" if key.algorithm == key_pb2.ECDSA_P384_SHA384 else "sha2-256"
            if hashes.known("hash_algorithm", asked) != own and key.algorithm != key_pb2.ED25519:
                raise InvalidField("hash_algorithm", f"is {asked}, but {name} is a key for {own}")
        return pb.P1363 if form == "jws" else pb.SIGNATURE_ENCODING_UNSPECIFIED


def _input(body: Body, item: Body) -> dict[str, Any]:
    return {"digest" if fields.flag(body, "prehashed") else "message": fields.octets(item, "input")}
