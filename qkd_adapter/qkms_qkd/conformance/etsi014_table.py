"""ETSI GS QKD 014 v1.1.1 as a table of cases.

Cases for which the standard names no status are advisory: some KMEs give keys of any size, and an unknown SAE may
get any response. Not covered: 503, which needs an exhausted store; additional slave SAEs; erasure of a key from
the KME's disk.
"""

import hmac
from collections.abc import Awaitable, Callable
from typing import Any
from urllib.parse import quote
from uuid import uuid4

from qkms_qkd.conformance.checks import expect, from_base64, json_object, member, status
from qkms_qkd.conformance.runner import Case, Harness, NotRunError
from qkms_qkd.etsi014.messages import EXTENSION_NOT_SUPPORTED, KEYS_NOT_FOUND, SIZE_NOT_MULTIPLE_OF_8
from qkms_qkd.http.responses import HttpResponse

_TEXTS = ("source_KME_ID", "target_KME_ID", "master_SAE_ID", "slave_SAE_ID")
_NUMBERS = (
    "key_size",
    "stored_key_count",
    "max_key_count",
    "max_key_per_request",
    "max_key_size",
    "min_key_size",
    "max_SAE_ID_count",
)


def _path(sae: str, operation: str) -> str:
    return f"api/v1/keys/{quote(sae, safe='')}/{operation}"


async def _status(harness: Harness) -> None:
    body = json_object(await harness.as_local("GET", _path(harness.peer_id, "status")))
    for name in _TEXTS:
        member(body, name, str)
    for name in _NUMBERS:
        member(body, name, int)
    expect(body["slave_SAE_ID"] == harness.peer_id, "slave_SAE_ID is not the SAE asked about")
    expect(body["master_SAE_ID"] == harness.local.id, "master_SAE_ID is not the caller's SAE")


def _keys(response: HttpResponse) -> list[tuple[str, bytes]]:
    found: list[tuple[str, bytes]] = []
    for key in member(json_object(response), "keys", list):
        expect(isinstance(key, dict), "an entry of keys is not an object")
        found.append((member(key, "key_ID", str), from_base64(member(key, "key", str), "key")))
    return found


def _one(keys: list[tuple[str, bytes]]) -> tuple[str, bytes]:
    expect(len(keys) == 1, f"responded with {len(keys)} keys instead of 1")
    return keys[0]


async def _draw(harness: Harness) -> tuple[str, bytes]:
    return _one(_keys(await harness.as_local("POST", _path(harness.peer_id, "enc_keys"), body={"size": 256})))


async def _draw_by_get(harness: Harness) -> None:
    size = member(json_object(await harness.as_local("GET", _path(harness.peer_id, "status"))), "key_size", int)
    _, key = _one(_keys(await harness.as_local("GET", _path(harness.peer_id, "enc_keys"))))
    expect(len(key) * 8 == size, f"a key without size has {len(key) * 8} bits instead of key_size {size}")


async def _number_and_size(harness: Harness) -> None:
    reported = json_object(await harness.as_local("GET", _path(harness.peer_id, "status")))
    if member(reported, "max_key_per_request", int) < 2:
        raise NotRunError("max_key_per_request is 1")
    body = {"number": 2, "size": 256}
    keys = _keys(await harness.as_local("POST", _path(harness.peer_id, "enc_keys"), body=body))
    expect(len(keys) == 2, f"responded with {len(keys)} keys instead of 2")
    expect(all(len(key) == 32 for _, key in keys), "a key does not have the requested size of 256 bits")
    expect(keys[0][0].lower() != keys[1][0].lower(), "two keys have the same key_ID")
    expect(not hmac.compare_digest(keys[0][1], keys[1][1]), "two keys are the same under different ids")


async def _fresh(harness: Harness) -> None:
    (first_id, first) = await _draw(harness)
    (second_id, second) = await _draw(harness)
    expect(first_id.lower() != second_id.lower(), "two requests got the same key_ID")
    expect(not hmac.compare_digest(first, second), "two requests got the same key under different ids")


def _refusal(response: HttpResponse, message: str = "") -> None:
    body = json_object(response, 400)
    reported = member(body, "message", str)
    expect(not message or reported == message, f"the message is not {message!r}")


def _refused_draw(body: dict[str, Any], message: str = "") -> Callable[[Harness], Awaitable[None]]:
    async def check(harness: Harness) -> None:
        _refusal(await harness.as_local("POST", _path(harness.peer_id, "enc_keys"), body=body), message)

    return check


async def _unknown_slave(harness: Harness) -> None:
    _refusal(await harness.as_local("POST", _path(uuid4().hex, "enc_keys"), body={"number": 1}))


async def _unknown_key(harness: Harness) -> None:
    _refusal(await _collect(harness.as_local, harness.peer_id, str(uuid4())), KEYS_NOT_FOUND)


async def _malformed_id(harness: Harness) -> None:
    _refusal(await _collect(harness.as_local, harness.peer_id, "not a UUID"))


async def _collect(ask: Callable[..., Awaitable[HttpResponse]], master: str, key_id: str) -> HttpResponse:
    return await ask("POST", _path(master, "dec_keys"), body={"key_IDs": [{"key_ID": key_id}]})


async def _check_delivery(harness: Harness, key_id: str, key: bytes) -> None:
    found_id, found = _one(_keys(await _collect(harness.as_peer, harness.local.id, key_id)))
    expect(found_id.lower() == key_id.lower(), "the slave got a different key_ID than it asked for")
    expect(hmac.compare_digest(found, key), "the slave got a different key under this key_ID")


async def _slave_collects(harness: Harness) -> None:
    await _check_delivery(harness, *await _draw(harness))


async def _slave_collects_by_get(harness: Harness) -> None:
    key_id, key = await _draw(harness)
    response = await harness.as_peer("GET", _path(harness.local.id, "dec_keys"), query={"key_ID": key_id})
    _, found = _one(_keys(response))
    expect(hmac.compare_digest(found, key), "the slave got a different key under this key_ID")


async def _delivered_once(harness: Harness) -> None:
    key_id, key = await _draw(harness)
    await _check_delivery(harness, key_id, key)
    _refusal(await _collect(harness.as_peer, harness.local.id, key_id), KEYS_NOT_FOUND)


async def _unnamed(harness: Harness) -> None:
    key_id, key = await _draw(harness)
    status(await _collect(harness.as_bystander, harness.local.id, key_id), 401)
    await _check_delivery(harness, key_id, key)


ETSI014_CASES: tuple[Case, ...] = (
    Case("6.1", "status has every field, and names master and slave", _status),
    Case("5.3", "enc_keys by GET gives one key of key_size", _draw_by_get),
    Case("5.3", "enc_keys by POST honours number and size", _number_and_size),
    Case("5.3", "every enc_keys gets a fresh key", _fresh),
    Case(
        "5.3",
        "400 for a size that is not a multiple of 8",
        _refused_draw({"size": 257}, SIZE_NOT_MULTIPLE_OF_8),
        advisory=True,
    ),
    Case("5.3", "400 for a number of 0", _refused_draw({"number": 0}), advisory=True),
    Case(
        "5.3",
        "400 for an unknown mandatory extension",
        _refused_draw({"extension_mandatory": [{"qkms_conformance": 1}]}, EXTENSION_NOT_SUPPORTED),
    ),
    Case("5.3", "400 for an unknown slave SAE", _unknown_slave, advisory=True),
    Case("5.4", "400 for an unknown key_ID", _unknown_key),
    Case("5.4", "400 for a key_ID that is not a UUID", _malformed_id),
    Case("5.4", "dec_keys by POST gives the slave the key that was drawn", _slave_collects),
    Case("5.4", "dec_keys by GET gives the slave the key that was drawn", _slave_collects_by_get),
    Case("5.4", "a key is delivered to the slave only once", _delivered_once),
    Case("5.4", "401 for a caller that enc_keys did not name; the key stays", _unnamed),
)
