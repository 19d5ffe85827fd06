"""The names of hashes, `transit/hash` and `transit/random`."""

from qkms.v1 import crypto_pb2 as pb
from qkms_node.api.caller import Caller
from qkms_node.api.catalog import Api
from qkms_node.api.handlers.transit import HASH_NAMES, Message
from qkms_node.errors import InvalidField
from qkms_node.frontends.vault import fields
from qkms_node.frontends.vault.fields import Body
from qkms_node.frontends.vault.responses import Envelope

DEFAULT = "sha2-256"
MAX_RANDOM, MAX_PER_CALL = 128 * 1024, 64 * 1024
"""Random bytes of one request, and of one call that it makes."""
SOURCES = ("", "platform", "seal", "all")


def check_name(field: str, name: str) -> str:
    """The name of a hash. Raises InvalidField."""
    if name not in HASH_NAMES:
        raise InvalidField(field, f"must be one of {', '.join(HASH_NAMES)}")
    return name


def read_name(body: Body) -> str:
    """The hash that a request names, under its present or its former name; empty if it names none."""
    return fields.text(body, "hash_algorithm") or fields.text(body, "algorithm")


async def hash_input(api: Api, caller: Caller, body: Body, algorithm: str) -> Envelope:
    """The hash of `input`."""
    name = check_name("algorithm", algorithm or fields.text(body, "algorithm") or DEFAULT)
    digest = await api.pipeline.call(
        caller, api.transit.hash, Message("", 0, fields.read_bytes(body, "input"), name)
    )
    return Envelope({"sum": _format(body, "hex", digest)})


async def draw_random(api: Api, caller: Caller, body: Body, source: str, count: str) -> Envelope:
    """Random bytes."""
    size = int(count or 0) or fields.number(body, "bytes", 32)
    if not 1 <= size <= MAX_RANDOM:
        raise InvalidField("bytes", f"must be 1 to {MAX_RANDOM}")
    if source not in SOURCES:
        raise InvalidField("source", "must be platform, seal or all, which are equivalent")
    drawn = b""
    while len(drawn) < size:
        request = pb.RandomBytesRequest(length=min(size - len(drawn), MAX_PER_CALL))
        drawn += (await api.pipeline.call(caller, api.crypto.RandomBytes, request)).data
    return Envelope({"random_bytes": _format(body, "base64", drawn)})


def _format(body: Body, default: str, value: bytes) -> str:
    form = fields.text(body, "format") or default
    if form not in ("base64", "hex"):
        raise InvalidField("format", "must be base64 or hex")
    return value.hex() if form == "hex" else fields.encode_base64(value)
