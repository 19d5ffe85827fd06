"""The work that `bench-api` compares, as requests to the transit API and to CryptoService."""

import base64
import secrets
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from itertools import repeat
from typing import Any

from google.protobuf.message import Message

from qkms.v1 import crypto_pb2 as pb
from qkms_chaos.bench.measure.h2_client import headers
from qkms_chaos.bench.measure.load import Request, post

DATA = bytes(range(256))
BATCH_ITEMS = 64
LONG_ITEMS = 500
_BASE64 = base64.b64encode(DATA).decode()
CONTEXT = secrets.token_hex(12)
"""Stands for the context, and is replaced in each call. Hexadecimal digits are valid base64."""


@dataclass(frozen=True)
class Key:
    """A key's algorithm in qkms, and the parameters that create it in Vault."""

    algorithm: str
    in_vault: Mapping[str, object]


KEYS = {
    "aes": Key("AES_256_GCM", {}),
    "derived": Key("AES_256_GCM", {"derived": True}),
    "hmac": Key("HMAC_SHA256", {"type": "hmac", "key_size": 32}),
    "p256": Key("ECDSA_P256_SHA256", {"type": "ecdsa-p256"}),
    "rsa": Key("RSA_3072_PSS_SHA256", {"type": "rsa-3072"}),
}


@dataclass(frozen=True)
class Work:
    """One row. `minimum_bytes`: a shorter response lacks the result, as when the items of a batch fail."""

    title: str
    path: str
    body: Mapping[str, object]
    method: str
    message: Message
    minimum_bytes: int
    items: int = 1

    def encode_for_transit(self, address: str, token: str) -> Request:
        """The request to a transit API."""
        return post(address, token, f"transit/{self.path}", self.body)

    def encode_for_grpc(self) -> Request:
        """The request to CryptoService."""
        return headers(f"CryptoService/{self.method}"), self.message.SerializeToString()


def vary(request: Request) -> Iterator[Request]:
    """Repeats a request without end, each time with a new context if it has one."""
    head, body = request
    before, found, after = body.partition(CONTEXT.encode())
    if not found:
        return repeat((head, body))
    return ((head, before + secrets.token_hex(12).encode() + after) for _ in repeat(None))


def _list_items(call: pb.CryptoCall, **lists: Any) -> pb.BatchRequest:
    """Returns a batch of one ListedCall. The first list gives the number of its items."""
    listed = pb.ListedCall(call=call, count=len(next(iter(lists.values()))), lists=pb.ItemLists(**lists))
    return pb.BatchRequest(calls=[pb.CryptoCall(listed=listed)])


_ENCRYPT = pb.EncryptRequest(name="keys/aes", plaintext=DATA)
_CONTEXTS = [secrets.token_hex(12) for _ in range(BATCH_ITEMS)]
"""Every batch has the same ones: neither server keeps the key of a context beyond the next item."""

WORK = {
    "encrypt": Work("encrypt", "encrypt/aes", {"plaintext": _BASE64}, "Encrypt", _ENCRYPT, len(DATA)),
    "context": Work(
        "encrypt, new context",
        "encrypt/derived",
        {"plaintext": _BASE64, "context": CONTEXT},
        "Encrypt",
        pb.EncryptRequest(name="keys/derived", plaintext=DATA, context={"record": CONTEXT}),
        len(DATA),
    ),
    "datakey": Work(
        "data key", "datakey/plaintext/aes", {}, "GenerateDataKey", pb.GenerateDataKeyRequest(name="keys/aes"), 64
    ),
    "hmac": Work("HMAC", "hmac/hmac", {"input": _BASE64}, "Mac", pb.MacRequest(name="keys/hmac", data=DATA), 32),
    "p256": Work(
        "sign, P-256", "sign/p256", {"input": _BASE64}, "Sign", pb.SignRequest(name="keys/p256", message=DATA), 64
    ),
    "rsa": Work(
        "sign, RSA-3072",
        "sign/rsa",
        {"input": _BASE64},
        "Sign",
        pb.SignRequest(name="keys/rsa", message=DATA),
        384,
    ),
    "batch": Work(
        f"batch of {BATCH_ITEMS}, per item",
        "encrypt/aes",
        {"batch_input": [{"plaintext": _BASE64}] * BATCH_ITEMS},
        "Batch",
        _list_items(pb.CryptoCall(encrypt=pb.EncryptRequest(name="keys/aes")), plaintext=[DATA] * BATCH_ITEMS),
        BATCH_ITEMS * (len(DATA) + 28),
        BATCH_ITEMS,
    ),
    "long-batch": Work(
        f"batch of {LONG_ITEMS}, per item",
        "encrypt/aes",
        {"batch_input": [{"plaintext": _BASE64}] * LONG_ITEMS},
        "Batch",
        _list_items(pb.CryptoCall(encrypt=pb.EncryptRequest(name="keys/aes")), plaintext=[DATA] * LONG_ITEMS),
        LONG_ITEMS * (len(DATA) + 28),
        LONG_ITEMS,
    ),
    "batch-p256": Work(
        f"batch of {BATCH_ITEMS} signatures, P-256",
        "sign/p256",
        {"batch_input": [{"input": _BASE64}] * BATCH_ITEMS},
        "Batch",
        _list_items(pb.CryptoCall(sign=pb.SignRequest(name="keys/p256")), message=[DATA] * BATCH_ITEMS),
        BATCH_ITEMS * 64,
        BATCH_ITEMS,
    ),
    "batch-context": Work(
        f"batch of {BATCH_ITEMS}, new contexts",
        "encrypt/derived",
        {"batch_input": [{"plaintext": _BASE64, "context": context} for context in _CONTEXTS]},
        "Batch",
        _list_items(
            pb.CryptoCall(encrypt=pb.EncryptRequest(name="keys/derived")),
            plaintext=[DATA] * BATCH_ITEMS,
            context={"record": pb.ContextValues(values=_CONTEXTS)},
        ),
        BATCH_ITEMS * (len(DATA) + 28),
        BATCH_ITEMS,
    ),
}
