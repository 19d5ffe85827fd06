"""Every call names an argument of the wrong type, and accepts any buffer as bytes."""

import base64
import inspect
import typing
from collections.abc import Callable, Iterator
from dataclasses import replace
from enum import Enum
from typing import Any

import pytest

from qkms.crypto.wrapping import Method, WrappingPrivateKey, wrap
from qkms_client import AsyncClient, Client, Grade, Rule, at_least, batch, bounded
from qkms_client.errors import CiphertextMalformed, ProfileInvalid
from qkms_client.formats import private_keys
from qkms_client.testing import MemoryServer
from qkms_client.types import Algorithm
from qkms_dev.cluster.waits import patient
from qkms_node.config import sections as settings
from sdk_rigs.either_client import Sdk

pytestmark = [pytest.mark.node, pytest.mark.slow]


class Odd:
    """A type that no call accepts."""


@pytest.fixture(scope="module")
def server() -> Iterator[MemoryServer]:
    with MemoryServer(timeout_s=patient(15)) as running:
        with running.client("payments") as client:
            client.create_key("payments")
            client.create_key("signing", algorithm=Algorithm.ED25519)
            client.create_key("tags", algorithm=Algorithm.HMAC_SHA256)
            client.create_key("kem", algorithm=Algorithm.ML_KEM_768)
        yield running


def public(thing: Any) -> list[tuple[str, Callable[..., Any]]]:
    return [(name, call) for name, call in inspect.getmembers(thing, inspect.isfunction) if name[0] != "_"]


CALLS = [
    *((f"{kind.__name__}.{name}", call) for kind in (Client, AsyncClient) for name, call in public(kind)),
    *((f"batch.{name}", call) for name, call in public(batch) if call.__module__ == batch.__name__),
    *((call.__name__, call) for call in (at_least, bounded, private_keys.to_pkcs8, private_keys.needs_passphrase)),
]


def arguments(call: Callable[..., Any]) -> list[str]:
    """The parameters with a checkable annotation."""
    named = typing.get_type_hints(call)
    if typing.get_origin(named.get("options")) is typing.Unpack:
        named |= typing.get_type_hints(*typing.get_args(named.pop("options")))
    hints = ((name, hint) for name, hint in named.items() if hint is not Any)
    return [
        name for name, hint in hints if name != "return" and typing.BinaryIO not in (hint, *typing.get_args(hint))
    ]


def begin(made: Any) -> None:
    """Runs a coroutine to its first step; a plain function has already started."""
    if inspect.iscoroutine(made):
        made.send(None)


def test_the_test_covers_many_arguments() -> None:
    assert sum(len(arguments(call)) for _, call in CALLS) > 500


@pytest.mark.parametrize("call", [pytest.param(call, id=where) for where, call in CALLS])
def test_an_argument_of_another_type_is_named(call: Callable[..., Any]) -> None:
    of = [object()] if next(iter(inspect.signature(call).parameters), "") == "self" else []
    for name in arguments(call):
        with pytest.raises(TypeError, match=f"^{name} must be [A-Za-z].*, not Odd$"):
            begin(call(*of, **{name: Odd()}))


@pytest.mark.parametrize(
    ("method", "arguments", "complaint"),
    [
        ("encrypt", {"context": {"tenant": 7}}, r"context\['tenant'\] must be str, not int"),
        ("create_key", {"labels": {"team": None}}, r"labels\['team'\] must be str, not NoneType"),
        ("create_role", {"principals": "spiffe://a/b"}, "principals must be Iterable of str, not str"),
        ("list_versions", {"states": [1, "ACTIVE"]}, r"states\[1\] must be VersionState, not str"),
        ("create_key", {"required_grade": 99}, "required_grade must be Grade, not int"),
    ],
)
async def test_elements_of_arguments_are_checked_too(
    server: MemoryServer, kind: str, method: str, arguments: dict[str, Any], complaint: str
) -> None:
    kms = Sdk(server.profile("payments"), kind)
    with pytest.raises(TypeError, match=f"^{complaint}$"):
        await kms(method, **arguments)
    await kms.close()


async def test_a_lazily_read_list_names_its_invalid_element(server: MemoryServer, kind: str) -> None:
    kms = Sdk(server.profile("payments"), kind)
    with pytest.raises(TypeError, match=r"^policies\[1\] must be str, not int$"):
        await kms("create_role", "one", principals=["a"], policies=["b", 7])
    await kms.close()


def test_no_error_quotes_what_may_be_secret() -> None:
    with pytest.raises(TypeError) as caught:
        batch.encrypt("payments", "canary", context={"a": 1234567})  # type: ignore[arg-type, dict-item]
    assert "canary" not in str(caught.value)
    with pytest.raises(TypeError) as caught:
        batch.encrypt("payments", b"", context={"a": 1234567})  # type: ignore[dict-item]
    assert "1234567" not in str(caught.value)


@pytest.mark.parametrize("buffer", [bytearray, memoryview, lambda data: memoryview(bytes(2) + data)[2:]])
async def test_buffers_are_accepted_as_bytes(
    server: MemoryServer, kind: str, buffer: Callable[[bytes], Any]
) -> None:
    kms = Sdk(server.profile("payments"), kind)
    sealed = await kms("encrypt", "payments", buffer(b"data"), aad=buffer(b"row"))
    opened = await kms("decrypt", "payments", buffer(sealed.ciphertext), aad=buffer(b"row"))
    assert opened.plaintext == b"data"
    assert (await kms("rewrap", "payments", buffer(sealed.ciphertext), aad=b"row")).source_version == 1
    signed = await kms("sign", "signing", buffer(b"data"))
    assert await kms("verify", "signing", buffer(b"data"), buffer(signed.signature), version=1)
    tag = await kms("mac", "tags", buffer(b"data"))
    assert await kms("verify_mac", "tags", buffer(b"data"), buffer(tag.mac), version=1)
    sent = await kms("encapsulate", "kem")
    received = await kms("decapsulate", "kem", buffer(sent.ciphertext), version=1)
    assert received.shared_secret == sent.shared_secret
    await kms.close()


def test_a_waiting_call_keeps_a_copy_of_its_buffer(server: MemoryServer) -> None:
    reused = bytearray(b"one")
    with server.client("payments") as client:
        items = [batch.encrypt("payments", reused)]
        reused[:] = b"two"
        items.append(batch.encrypt("payments", reused))
        plaintexts = [client.decrypt("payments", sealed).plaintext for sealed in client.batch(items)]
    assert plaintexts == [b"one", b"two"]


def test_grades_are_accepted_as_protocol_numbers(server: MemoryServer) -> None:
    with server.client("payments") as client:
        assert client.create_key("graded", required_grade=1).required_grade is Grade.PQC  # type: ignore[arg-type]


def test_a_single_star_is_accepted_as_patterns() -> None:
    assert Rule("*", keys="*") == Rule(("*",), keys=("*",))  # type: ignore[arg-type]


def test_a_string_is_not_a_list_of_patterns() -> None:
    """Otherwise each letter would become a pattern, and one of them may be `*`."""
    for field, arguments in {"actions": ("crypto.*",), "keys": (("crypto.*",), "pay.*")}.items():
        with pytest.raises(TypeError, match=f"^{field} must be tuple of str, not str$"):
            Rule(*arguments, keys=("*",))  # type: ignore[arg-type]
    assert Rule(["crypto.*"], keys=["pay.*"]) == Rule(("crypto.*",), ("pay.*",))  # type: ignore[arg-type]
    assert hash(Rule(["crypto.*"], keys=("*",))) == hash(Rule(("crypto.*",), keys=("*",)))  # type: ignore[arg-type]
    with pytest.raises(TypeError, match=r"^rules: Expected `array`, got `str`"):
        MemoryServer((settings.Rule(("*",), ("crypto.*",), keys="pay.*"),))  # type: ignore[arg-type]


@pytest.mark.parametrize("method", Method)
def test_wrapping_accepts_buffers(method: Method) -> None:
    private = WrappingPrivateKey.generate(method)
    wrapped = wrap(method, private.public, bytearray(b"m" * 32), "here")
    assert private.unwrap(memoryview(wrapped), "here") == b"m" * 32


def test_a_profile_accepts_paths_as_strings_and_names_invalid_ones(server: MemoryServer) -> None:
    profile = server.profile("payments")
    with Client(replace(profile, ca=str(profile.ca))) as client:  # type: ignore[arg-type]
        assert client.get_key("payments").primary_version == 1
    with pytest.raises(ProfileInvalid, match=r"^PROFILE_INVALID: ca: 7 is not a path$"):
        replace(profile, ca=7)  # type: ignore[arg-type]


def test_a_member_of_an_enum_of_strings_counts_as_its_text(server: MemoryServer) -> None:
    class Names(str, Enum):  # noqa: UP042
        KEY = "cards"
        SERVICE = "shop"
        TENANT = "acme"
        NODE = "memory-1"
        ADDRESS = server.address

    profile = replace(server.profile(Names.SERVICE), endpoints={Names.NODE: Names.ADDRESS})
    assert profile.principal() == "spiffe://qkms.dev/service/shop"
    with Client(profile) as kms:
        assert kms.create_key(Names.KEY, allow_leases=True).name == kms.get_key(Names.KEY).name == "keys/cards"
        context: dict[str, str] = {Names.TENANT: Names.TENANT}
        (batched,) = kms.batch([batch.encrypt(Names.KEY, b"x", context=context)])
        leased = kms.leased_key(Names.KEY).encrypt(b"x", context=context)
        for result in (batched, leased, kms.encrypt(Names.KEY, b"x", context=context)):
            assert kms.decrypt("cards", result.ciphertext, context={"acme": "acme"}).plaintext == b"x"
    assert [type(each) for each in Rule(("*",), keys=(Names.KEY,)).keys] == [str]


@pytest.mark.parametrize(
    ("encode", "cause"),
    [
        (base64.b64encode, "looks like base64"),
        (lambda data: data.hex().encode(), "looks like hexadecimal"),
        (lambda data: str(data).encode(), r"looks like the result of str\(bytes\)"),
        (lambda data: b"text" * 20, "is text"),
        (lambda data: b"\x02" + data[1:], "has format 2"),
    ],
)
def test_a_ciphertext_that_became_text_gets_its_likely_cause(
    server: MemoryServer, encode: Any, cause: str
) -> None:
    with server.client("payments") as kms:
        stored = encode(kms.encrypt("payments", b"x").ciphertext)
        with pytest.raises(CiphertextMalformed, match=cause):
            kms.decrypt("payments", stored)
        with pytest.raises(CiphertextMalformed, match=cause):
            kms.leased_key("payments").decrypt(stored)


def test_the_memory_server_names_invalid_arguments() -> None:
    with pytest.raises(TypeError, match=r"^rules must be Collection of Rule, not Rule$"):
        MemoryServer(rules=Rule(("*",), keys=("*",)))  # type: ignore[arg-type]
    with pytest.raises(TypeError, match=r"^rules\[0\] must be Rule, not dict$"):
        MemoryServer(rules=({"actions": "*"},))  # type: ignore[arg-type]
