"""Checks that the installed msgspec encodes as every release of qkms has.

Digests, the sums in snapshots and the audit chain are hashes of msgspec's output. MessagePack allows several
encodings of one value, and msgspec does not promise to keep its choice. A node that chose differently would
diverge from the others, and write snapshots that nobody can restore.

The samples have their own types, so that a new field of a record does not change them. A test checks that they use
every kind of type that records and commands use.
"""

import json
from enum import IntEnum
from typing import Any, Literal, NamedTuple

import msgspec
from msgspec import UNSET, Raw, Struct, UnsetType, field, msgpack

from qkms_node.ledger.store.tables import encode

KNOWN_GOOD = "0.23.0"


class EncodingChanged(Exception):
    """The installed msgspec cannot be used for the ledger."""


class _State(IntEnum):
    ACTIVE = 2


class _Row(Struct, frozen=True, array_like=True):
    a: int
    b: bytes = b""


class _Named(NamedTuple):
    a: int
    b: bytes = b""


class _Sparse(Struct, frozen=True, omit_defaults=True):
    """Has a default of each kind, and fields that are not in alphabetical order."""

    s: str = ""
    i: int = 0
    b: bytes = b""
    f: bool = False
    t: bool = True
    n: float | None = None
    v: tuple[str, ...] = ()
    d: dict[str, str] = field(default_factory=dict)
    r: _Row = _Row(0)


class _Record(Struct, frozen=True, forbid_unknown_fields=True, gc=False):
    s: _State
    p: tuple[str, int]
    m: Literal["x", "y"] = "x"
    n: _Sparse | None = None
    u: bool | UnsetType = UNSET


class _Command(Struct, frozen=True, tag_field="t", forbid_unknown_fields=True):
    r: int


class _Create(_Command, frozen=True, tag="c"):
    a: _Record | UnsetType = UNSET


class _Delete(_Command, frozen=True, tag="d"):
    pass


_INTEGERS = {
    0: "00",
    2**7 - 1: "7f",
    2**7: "cc80",
    2**8 - 1: "ccff",
    2**8: "cd0100",
    2**16 - 1: "cdffff",
    2**16: "ce00010000",
    2**32 - 1: "ceffffffff",
    2**32: "cf0000000100000000",
    2**64 - 1: "cfffffffffffffffff",
    -1: "ff",
    -(2**5): "e0",
    -(2**5) - 1: "d0df",
    -(2**7): "d080",
    -(2**7) - 1: "d1ff7f",
    -(2**15): "d18000",
    -(2**15) - 1: "d2ffff7fff",
    -(2**31): "d280000000",
    -(2**31) - 1: "d3ffffffff7fffffff",
}
# The bytes before the content, by its length.
_STRINGS = {0: "a0", 31: "bf", 32: "d920", 255: "d9ff", 256: "da0100", 65535: "daffff", 65536: "db00010000"}
_BINARIES = {0: "c400", 255: "c4ff", 256: "c50100", 65535: "c5ffff", 65536: "c600010000"}
_ARRAYS = {0: "90", 15: "9f", 16: "dc0010", 65535: "dcffff", 65536: "dd00010000"}
_MAPS = {0: "80", 15: "8f", 16: "de0010"}

_FULL = _Sparse("x", 1, b"\xff", True, False, 0.5, ("y",), {"b": "", "a": ""}, _Row(1))
_RECORD = _Record(_State.ACTIVE, ("k", 1))


def list_samples() -> list[tuple[str, Any, Any, str]]:
    """Each sample's feature, type, value, and encoding in hexadecimal."""
    return [
        *(("integers", int, value, known) for value, known in _INTEGERS.items()),
        *(("strings", str, "a" * size, head + "61" * size) for size, head in _STRINGS.items()),
        *(("bytes", bytes, bytes(size), head + "00" * size) for size, head in _BINARIES.items()),
        *(("arrays", tuple[int, ...], (0,) * size, head + "00" * size) for size, head in _ARRAYS.items()),
        *(
            (
                "maps",
                dict[int, int],
                dict.fromkeys(range(size), 0),
                head + "".join(f"{n:02x}00" for n in range(size)),
            )
            for size, head in _MAPS.items()
        ),
        ("the order of maps", dict[str, int], {"b": 1, "a": 2}, "82 a16201 a16102"),
        ("Unicode", str, "e\u0301\U0001f511", "a7 65cc81f09f9491"),
        ("floats", list[float], [1.0, 0.11], "92 cb3ff0000000000000 cb3fbc28f5c28f5c29"),
        ("constants", tuple[None, bool, bool], (None, False, True), "93 c0c2c3"),
        ("encoded parts", tuple[Raw, int], (Raw(b"\xcc\x01"), 1), "92 cc01 01"),
        ("records", _Record, _RECORD, "84 a17302 a17092a16b01 a16da178 a16ec0"),
        (
            "optional fields",
            _Record,
            _Record(_State.ACTIVE, ("k", 1), "y", _Sparse(), False),
            "85 a17302 a17092a16b01 a16da179 a16e80 a175c2",
        ),
        ("records as arrays", _Row, _Row(1), "92 01 c400"),
        ("named tuples", _Named, _Named(1), "92 01 c400"),
        ("omitted defaults", _Sparse, _Sparse(), "80"),
        # msgspec compares with a default by identity, so a decoded record is encoded as it was.
        ("copies of defaults", _Sparse, _Sparse(r=_Row(0)), "81 a172 9200c400"),
        (
            "changed defaults",
            _Sparse,
            _FULL,
            "89 a173a178 a16901 a162c401ff a166c3 a174c2 a16ecb3fe0000000000000 a17691a179 a16482a162a0a161a0"
            "a1729201c400",
        ),
        ("commands", _Create | _Delete, _Delete(1), "82 a174a164 a17201"),
        (
            "commands",
            _Create | _Delete,
            _Create(1, _RECORD),
            "83 a174a163 a17201 a161 84 a17302 a17092a16b01 a16da178 a16ec0",
        ),
    ]


# Decoded values that equal their defaults are omitted again, so that all nodes hash the same bytes.
_SPELLED_OUT = "88 a173a0 a16900 a162c400 a166c2 a174c3 a16ec0 a17690 a16480"
# Audit records and the names of revocations are made with `to_builtins`.
_PLAIN = (
    '[{"s":2,"p":["k",1],"m":"x","n":null},{},'
    '{"s":"x","i":1,"b":"/w==","f":true,"t":false,"n":0.5,"v":["y"],"d":{"b":"","a":""},"r":[1,""]}]'
)


def check_encoding() -> None:
    """Raises EncodingChanged unless msgspec encodes and decodes every sample as it is known."""
    results = [(feature, _is_unchanged(kind, value, known)) for feature, kind, value, known in list_samples()]
    results += [
        ("decoded defaults", _encode_again(_Sparse, _SPELLED_OUT) == b"\x80"),
        ("unknown fields", _encode_again(_Delete, "83 a174a164 a17201 a17801") is None),
        (
            "plain values",
            json.dumps(msgspec.to_builtins((_RECORD, _Sparse(), _FULL)), separators=(",", ":")) == _PLAIN,
        ),
    ]
    if changed := dict.fromkeys(feature for feature, unchanged in results if not unchanged):
        raise EncodingChanged(
            f"msgspec {msgspec.__version__} differs from the ledger's encoding in: {', '.join(changed)}. This "
            f"node's digests and snapshots would not match those of the others; install msgspec=={KNOWN_GOOD}"
        )


def _is_unchanged(kind: Any, value: object, known: str) -> bool:
    data = bytes.fromhex(known)
    return _encode_again(kind, known) == data == encode(value) and msgpack.decode(data, type=kind) == value


def _encode_again(kind: Any, known: str) -> bytes | None:
    """Decodes the hexadecimal `known` as `kind` and encodes the result. Returns None if msgspec refuses it."""
    try:
        return encode(msgpack.decode(bytes.fromhex(known), type=kind))
    except msgspec.MsgspecError, TypeError, OverflowError:
        return None
