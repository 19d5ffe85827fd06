"""`hash` and `random`, of a mount and of `sys/tools`."""

from collections.abc import Callable, Sequence

from qkms.v1 import crypto_pb2 as pb
from qkms_node.api.handlers.transit import HASH_NAMES, Message
from qkms_node.errors import InvalidField
from qkms_node.frontends.vault import fields
from qkms_node.frontends.vault.fields import Body
from qkms_node.frontends.vault.responses import Envelope
from qkms_node.frontends.vault.routes import WRITE, Route, VaultRequest

MAX_RANDOM, MAX_PER_CALL = 128 * 1024, 64 * 1024
"""Random bytes of one request, and of one call that it makes."""
_BASES = ("transit", "sys/tools")
_DIGESTS = tuple(name for name in HASH_NAMES if name != "sha1")


def check_name(field: str, name: str, names: Sequence[str]) -> str:
    """Returns `name` if it is empty or one of `names`. Raises InvalidField."""
    if name and name not in names:
        raise InvalidField(field, f"must be one of {', '.join(names)}")
    return name


def read_first(body: Body, *names: str) -> str:
    """The first of these text fields that is not empty. As in Vault, the others must be text as well."""
    return next(filter(None, [fields.text(body, name) for name in names]), "")


def read_input(body: Body) -> bytes:
    """Reads `input`, which may be empty but not missing: a misspelled name would always give the same result."""
    if body.get("input") is None:
        raise InvalidField("input", "is missing; give the data in base64")
    return fields.read_bytes(body, "input")


async def hash_input(call: VaultRequest) -> Envelope:
    """The hash of `input`."""
    body = call.body
    encode = _read_format(call.body, "hex")
    name = check_name("algorithm", read_first(body, "urlalgorithm", "algorithm"), _DIGESTS)
    digest = await call.call(call.api.transit.hash, Message("", 0, read_input(body), name or "sha2-256"))
    return Envelope({"sum": encode(digest)})


async def draw_random(call: VaultRequest) -> Envelope:
    """Random bytes."""
    body = call.body
    encode = _read_format(call.body, "base64")
    source = fields.text(body, "source")
    count = fields.text(body, "urlbytes")
    if source.isdecimal() and not count:
        source, count = "", source
    check_name("source", source, ("platform", "seal", "all"))
    check_name("drbg", fields.text(body, "drbg"), ("auto", "hmacdrbg"))
    size = fields.integer(body, "bytes", 32)
    if count:
        size = fields.integer({"bytes": count.lstrip("0")}, "bytes")
    if not 1 <= size <= MAX_RANDOM:
        raise InvalidField("bytes", f"must be 1 to {MAX_RANDOM}")
    drawn = b""
    while len(drawn) < size:
        request = pb.RandomBytesRequest(length=min(size - len(drawn), MAX_PER_CALL))
        drawn += (await call.call(call.api.crypto.RandomBytes, request)).data
    return Envelope({"random_bytes": encode(drawn)})


def _read_format(body: Body, default: str) -> Callable[[bytes], str]:
    form = check_name("format", fields.text(body, "format"), ("base64", "hex")) or default
    return bytes.hex if form == "hex" else fields.encode_base64


_EMPTY = "empty means the default"
_HASH_NOTES = {
    "input": "must not be missing or null, even in `sys/tools`",
    "algorithm": _EMPTY,
    "format": _EMPTY,
}
_RANDOM_NOTES = {
    "bytes": f"up to {MAX_RANDOM}; null means the default",
    "format": _EMPTY,
    "drbg": "every value, like every `source`, means the operating system's DRBG",
}
ROUTES = (
    *(
        Route(WRITE, f"{base}/hash[/{{urlalgorithm}}]", hash_input, "input algorithm format", notes=_HASH_NOTES)
        for base in _BASES
    ),
    *(
        Route(
            WRITE,
            f"{base}/random[/{{source}}][/{{urlbytes}}]",
            draw_random,
            "bytes format drbg",
            notes=_RANDOM_NOTES,
        )
        for base in _BASES
    ),
)
