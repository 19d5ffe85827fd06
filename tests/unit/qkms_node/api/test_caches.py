"""Responses from cached decisions and versions equal those without, whatever changed between the calls."""

import contextlib
import random
from collections import OrderedDict
from collections.abc import Callable
from pathlib import Path
from typing import Any

import grpc
import pytest

from one_node.local_node import ALICE, BOB, create_key, local_node
from qkms.v1 import crypto_pb2 as pb
from qkms.v1 import crypto_pb2_grpc
from qkms_client import AsyncClient, Grade, QkmsError, RateLimit
from qkms_client import Rule as PolicyRule
from qkms_node.config.sections import Rule

pytestmark = [pytest.mark.node, pytest.mark.slow]

CRYPTO = ("crypto.*",)
POLICIES = (
    (PolicyRule(CRYPTO, keys=("*",)),),
    (PolicyRule(CRYPTO, keys=("a",)),),
    (PolicyRule(CRYPTO, keys=("*",), context_keys=("tenant",)),),
    (PolicyRule(CRYPTO, keys=("*",)), PolicyRule(("crypto.decrypt",), allow=False)),
    (PolicyRule(CRYPTO, keys=("*",), grades=(Grade.QKD_PQC,)),),
    (PolicyRule(CRYPTO, keys=("*",), rate_limit=RateLimit(per_minute=60_000, burst=1_000)),),
)
CONTEXTS: tuple[dict[str, str], ...] = ({}, {"tenant": "acme"}, {"tenant": "other"})
STEPS = 60
CALLS = 6


async def changed(kms: AsyncClient, dice: random.Random) -> None:
    """Makes a change that may be refused."""
    key = dice.choice("ab")
    version = dice.randint(1, 4)
    changes: tuple[Callable[[], Any], ...] = (
        lambda: kms.rotate_key(key),
        lambda: kms.disable_version(key, version),
        lambda: kms.enable_version(key, version),
        lambda: kms.disable_key(key),
        lambda: kms.enable_key(key),
        lambda: kms.enable_key(key),
        lambda: kms.update_policy("using", dice.choice(POLICIES)),
        lambda: kms.update_policy("using", dice.choice(POLICIES)),
        lambda: kms.update_role("users", principals=[dice.choice([BOB.uri, "*/nobody"])], policies=["using"]),
    )
    with contextlib.suppress(QkmsError):
        await dice.choice(changes)()


async def outcome(call: Any) -> Any:
    try:
        return await call
    except grpc.aio.AioRpcError as error:
        return error.code(), error.details()


@pytest.mark.parametrize("seed", range(3))
async def test_caches_change_no_response(seed: int, tmp_path: Path) -> None:
    dice = random.Random(seed)
    served = 0
    sealed: list[dict[str, Any]] = [{"name": "keys/a", "ciphertext": b"\1\0\0\0\1" + bytes(60)}]
    async with (
        local_node(tmp_path, (Rule(principals=(ALICE.uri,), actions=("*",), keys=("*",)),)) as node,
        AsyncClient(node.profile()) as kms,
        node.channel() as alice,
        node.channel(BOB) as bob,
    ):
        for key in "ab":
            await create_key(alice, key)
            await kms.update_key(key, allow_leases=True)
        await kms.create_policy("using", POLICIES[0])
        await kms.create_role("users", principals=[BOB.uri], policies=["using"])
        stubs = [crypto_pb2_grpc.CryptoServiceStub(channel) for channel in (alice, bob)]
        for _ in range(STEPS):
            await changed(kms, dice)
            for _ in range(CALLS):
                stub = dice.choice(stubs)
                key = dice.choice(("a", "a", "b", "absent"))
                context = dice.choice(CONTEXTS)
                name = f"keys/{key}"
                call, request = dice.choice(
                    (
                        (stub.Encrypt, pb.EncryptRequest(name=name, plaintext=b"x", context=context)),
                        (stub.GenerateDataKey, pb.GenerateDataKeyRequest(name=name, context=context)),
                        (stub.Decrypt, pb.DecryptRequest(**dice.choice(sealed))),
                        (
                            stub.LeaseKey,
                            pb.LeaseKeyRequest(name=name, version=dice.randint(1, 3), context=context, held=True),
                        ),
                    )
                )
                one = await outcome(call(request))
                guard = node.node.base.guard
                versions = node.node._background.versions
                with pytest.MonkeyPatch.context() as empty:
                    empty.setattr(guard, "_decisions", {})
                    empty.setattr(versions, "_selections", {})
                    empty.setattr(versions, "_opened", OrderedDict())
                    other = await outcome(call(request))
                if isinstance(one, tuple) or isinstance(other, tuple):
                    assert one == other
                    continue
                served += 1
                assert one.version == other.version
                if isinstance(one, pb.DecryptResponse):
                    assert one.plaintext == other.plaintext
                elif isinstance(one, pb.LeaseKeyResponse):
                    assert (one.primary_version, one.grade) == (other.primary_version, other.grade)
                    assert one.check_value == other.check_value
                    assert abs(one.lifetime.ToSeconds() - other.lifetime.ToSeconds()) <= 15
                else:
                    assert one.grade == other.grade
                    sealed += [
                        {"name": name, "ciphertext": each.ciphertext, "context": context} for each in (one, other)
                    ]
    assert served > STEPS
