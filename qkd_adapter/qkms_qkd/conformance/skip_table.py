"""SKIP (draft-cisco-skip-02) as a table of cases.

The draft only recommends the statuses of errors and the length of a keyId: a KME with others "differs". A KME that
reports success where an error is due deviates. Not covered: TLS-PSK, and effects that only the KME's operator can
see (erasure of a key from its disk).
"""

import hmac
from collections.abc import Awaitable, Callable
from fnmatch import fnmatchcase
from uuid import uuid4

from qkms_qkd.conformance.checks import expect, expect_error, from_hex, json_object, member
from qkms_qkd.conformance.runner import Case, Harness, NotRunError
from qkms_qkd.http.responses import HttpResponse

_MIN_KEY_ID_BITS = 128
_LARGE_BITS = 10**8


async def _capabilities(harness: Harness) -> None:
    body = json_object(await harness.as_local("GET", "capabilities"))
    member(body, "entropy", bool)
    member(body, "key", bool)
    expect(bool(member(body, "algorithm", str)), "algorithm is empty")
    expect(bool(member(body, "localSystemID", str)), "localSystemID is empty")
    remote = member(body, "remoteSystemID", list)
    expect(all(isinstance(one, str) for one in remote), "remoteSystemID holds values that are not strings")


async def _names_the_peer(harness: Harness) -> None:
    remote = member(json_object(await harness.as_local("GET", "capabilities")), "remoteSystemID", list)
    expect(
        any(fnmatchcase(harness.peer_id, str(one)) for one in remote),
        f"remoteSystemID does not name {harness.peer_id}",
    )


def _only_get(method: str, path: str) -> Callable[[Harness], Awaitable[None]]:
    async def check(harness: Harness) -> None:
        expect_error(await harness.as_local(method, path, query={"remoteSystemID": harness.peer_id}), 405)

    return check


async def _unknown_path(harness: Harness) -> None:
    expect_error(await harness.as_local("GET", f"nothing-{uuid4().hex}"), 404)


async def _draw(harness: Harness, **query: str) -> tuple[str, bytes]:
    return _key(await harness.as_local("GET", "key", query={"remoteSystemID": harness.peer_id, **query}))


def _key(response: HttpResponse) -> tuple[str, bytes]:
    body = json_object(response)
    key_id = member(body, "keyId", str)
    expect(bool(from_hex(key_id, "keyId")), "keyId is empty")
    return key_id, from_hex(member(body, "key", str), "key")


async def _long_key_id(harness: Harness) -> None:
    key_id, _ = await _draw(harness)
    expect(len(key_id) * 4 >= _MIN_KEY_ID_BITS, f"keyId has {len(key_id) * 4} bits, under {_MIN_KEY_ID_BITS}")


async def _default_size(harness: Harness) -> None:
    _, key = await _draw(harness)
    expect(len(key) == 32, f"a key without size has {len(key) * 8} bits instead of 256")


async def _size(harness: Harness) -> None:
    response = await harness.as_local("GET", "key", query={"remoteSystemID": harness.peer_id, "size": "128"})
    if response.status == 400:
        raise NotRunError("the KME gives no keys of 128 bits")
    _, key = _key(response)
    expect(len(key) == 16, f"a key of size 128 has {len(key) * 8} bits")


async def _fresh(harness: Harness) -> None:
    (first_id, first) = await _draw(harness)
    (second_id, second) = await _draw(harness)
    expect(first_id.lower() != second_id.lower(), "two requests got the same keyId")
    expect(not hmac.compare_digest(first, second), "two requests got the same key under different ids")


def _refused(path: str, **query: str) -> Callable[[Harness], Awaitable[None]]:
    """Expects 400 for this request; "{peer}" stands for the peer's id, "{unknown}" for an unknown id."""

    async def check(harness: Harness) -> None:
        names = {"peer": harness.peer_id, "unknown": uuid4().hex}
        filled = {name: value.format(**names) for name, value in query.items()}
        expect_error(await harness.as_local("GET", path.format(**names), query=filled), 400)

    return check


async def _collect(harness: Harness, key_id: str) -> HttpResponse:
    return await harness.as_peer("GET", f"key/{key_id}", query={"remoteSystemID": harness.local.id})


async def _check_delivery(harness: Harness, key_id: str, key: bytes) -> None:
    found_id, found = _key(await _collect(harness, key_id))
    expect(found_id.lower() == key_id.lower(), "the peer got a different keyId than it asked for")
    expect(hmac.compare_digest(found, key), "the peer got a different key under this keyId")


async def _peer_collects(harness: Harness) -> None:
    await _check_delivery(harness, *await _draw(harness))


async def _erased_for_the_peer(harness: Harness) -> None:
    key_id, key = await _draw(harness)
    await _check_delivery(harness, key_id, key)
    expect_error(await _collect(harness, key_id), 400)


async def _erased_for_the_drawer(harness: Harness) -> None:
    key_id, _ = await _draw(harness)
    expect_error(await harness.as_local("GET", f"key/{key_id}", query={"remoteSystemID": harness.peer_id}), 400)


async def _wrong_remote(harness: Harness) -> None:
    key_id, key = await _draw(harness)
    response = await harness.as_peer("GET", f"key/{key_id}", query={"remoteSystemID": uuid4().hex})
    await _check_delivery(harness, key_id, key)
    expect_error(response, 400)


async def _unnamed(harness: Harness) -> None:
    key_id, key = await _draw(harness)
    query = {"remoteSystemID": harness.local.id}
    response = await harness.as_bystander("GET", f"key/{key_id}", query=query)
    await _check_delivery(harness, key_id, key)
    expect_error(response, 400, 401, 403)


async def _random(harness: Harness, **query: str) -> tuple[bytes, int]:
    offered = member(json_object(await harness.as_local("GET", "capabilities")), "entropy", bool)
    if not offered:
        raise NotRunError("capabilities: entropy is false")
    body = json_object(await harness.as_local("GET", "entropy", query=query))
    return from_hex(member(body, "randomStr", str), "randomStr"), member(body, "minentropy", int)


def _entropy(min_bits: int, **query: str) -> Callable[[Harness], Awaitable[None]]:
    async def check(harness: Harness) -> None:
        found, reported = await _random(harness, **query)
        expect(reported >= min_bits, f"minentropy is {reported}, under {min_bits}")
        expect(len(found) * 8 >= min_bits, f"randomStr has {len(found) * 8} bits, under {min_bits}")

    return check


async def _fresh_entropy(harness: Harness) -> None:
    (first, _) = await _random(harness)
    (second, _) = await _random(harness)
    expect(not hmac.compare_digest(first, second), "two requests got the same random string")


async def _too_much_entropy(harness: Harness) -> None:
    await _random(harness)
    response = await harness.as_local("GET", "entropy", query={"minentropy": str(_LARGE_BITS)})
    expect_error(response, 503)


SKIP_CASES: tuple[Case, ...] = (
    Case("/capabilities", "200 with entropy, key, algorithm, localSystemID, remoteSystemID", _capabilities),
    Case("/capabilities", "remoteSystemID names the peer", _names_the_peer),
    *(
        Case(f"/{path}", f"{method} gets 405", _only_get(method, path))
        for path in ("capabilities", "key", "entropy")
        for method in ("POST", "PUT", "DELETE")
    ),
    Case("paths", "any other path gets 404", _unknown_path),
    Case("/key", "200 with keyId and key, 256 bits by default, in hexadecimal", _default_size),
    Case("/key", "keyId has 128 bits or more", _long_key_id, advisory=True),
    Case("/key", "size is honoured", _size),
    Case("/key", "every request gets a fresh key", _fresh),
    Case("/key", "400 without remoteSystemID", _refused("key")),
    Case("/key", "400 for an empty remoteSystemID", _refused("key", remoteSystemID="")),
    Case("/key", "400 for an unknown remoteSystemID", _refused("key", remoteSystemID="{unknown}")),
    Case("/key", "400 for a size of 0", _refused("key", remoteSystemID="{peer}", size="0")),
    Case("/key", "400 for a size that is not a number", _refused("key", remoteSystemID="{peer}", size="many")),
    Case("/key/{keyId}", "400 for a malformed keyId", _refused("key/not-hexadecimal", remoteSystemID="{peer}")),
    Case("/key/{keyId}", "400 for an unknown keyId", _refused("key/{unknown}", remoteSystemID="{peer}")),
    Case("/key/{keyId}", "400 without remoteSystemID", _refused("key/{unknown}")),
    Case("/key/{keyId}", "400 for an empty remoteSystemID", _refused("key/{unknown}", remoteSystemID="")),
    Case("/key/{keyId}", "the peer gets the key that was drawn", _peer_collects),
    Case("/key/{keyId}", "a key is erased after its delivery to the peer", _erased_for_the_peer),
    Case("/key/{keyId}", "a key is erased after its delivery to the SAE that drew it", _erased_for_the_drawer),
    Case("/key/{keyId}", "400 for the right keyId with another remoteSystemID; the key stays", _wrong_remote),
    Case("/key/{keyId}", "a caller that was not named does not get the key; the key stays", _unnamed),
    Case("/entropy", "200 with randomStr and minentropy, 256 bits by default", _entropy(256)),
    Case("/entropy", "minentropy is honoured", _entropy(512, minentropy="512")),
    Case("/entropy", "every request gets a fresh string", _fresh_entropy),
    Case("/entropy", "503 when the requested entropy is not available", _too_much_entropy),
)
