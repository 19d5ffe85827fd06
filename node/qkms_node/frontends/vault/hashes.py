"""The names of hashes, `transit/hash` and `transit/random`."""

from qkms.v1 import crypto_pb2 as pb
from qkms_node.api.handlers.transit import HASH_NAMES, Message
from qkms_node.errors import InvalidField
from qkms_node.frontends.vault import fields
from qkms_node.frontends.vault.fields import Body
from qkms_node.frontends.vault.responses import Envelope
from qkms_node.frontends.vault.routes import WRITE, Route, VaultRequest

DEFAULT = "sha2-256"
MAX_RANDOM, MAX_PER_CALL = 128 * 1024, 64 * 1024
"""Random bytes of one request, and of one call that it makes."""
_BASES = ("MOUNT", "sys/tools")
SOURCES = ("", "platform", "seal", "all")


def check_name(field: str, name: str) -> str:
    """The name of a hash. Raises InvalidField."""
    if name not in HASH_NAMES:
        raise InvalidField(field, f"must be one of {', '.join(HASH_NAMES)}")
    return name


def read_name(body: Body) -> str:
    """The hash that a request names, under its present or its former name; empty if it names none."""
    return fields.text(body, "hash_algorithm") or fields.text(body, "algorithm")


async def hash_input(call: VaultRequest) -> Envelope:
    """The hash of `input`."""
    api, caller, body = call.api, call.caller, call.body
    algorithm = fields.text(body, "urlalgorithm")
    name = check_name("algorithm", algorithm or fields.text(body, "algorithm") or DEFAULT)
    digest = await api.pipeline.call(
        caller, api.transit.hash, Message("", 0, fields.read_bytes(body, "input"), name)
    )
    return Envelope({"sum": _format(body, "hex", digest)})


async def draw_random(call: VaultRequest) -> Envelope:
    """Random bytes."""
    api, caller, body = call.api, call.caller, call.body
    source = fields.text(body, "source")
    count = fields.text(body, "urlbytes")
    if source.isdecimal() and not count:
        source, count = "", source
    size = fields.number({"bytes": count or 0}, "bytes") or fields.number(body, "bytes", 32)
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


ROUTES = (
    *(Route(WRITE, f"{base}/hash[/{{urlalgorithm}}]", hash_input, "input algorithm format") for base in _BASES),
    *(Route(WRITE, f"{base}/random[/{{source}}][/{{urlbytes}}]", draw_random, "bytes format") for base in _BASES),
)
