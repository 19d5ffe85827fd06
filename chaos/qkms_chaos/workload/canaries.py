"""Creates canaries in a cluster: known secrets of every kind that clients get or provide.

Creates an exportable key and uses it as services do, including calls that fail, since refused requests can leak
too. None of these secrets may appear in clear in anything that the cluster leaves behind (see
`qkms_chaos.canary`). The key's label is not secret; it must appear in every node's ledger, which proves that the
search works.
"""

import asyncio
import base64
import secrets
import time
import uuid
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field

from qkms_chaos.workload.encryptors import KeyDelivery, encryptor_of
from qkms_client.errors import QkmsError
from qkms_dev.cluster.waits import patient
from qkms_dev.cluster.world import World

MATERIAL_BYTES = 32
CANARY_KEY = "canary"
NEWEST = 3
"""Number of the newest versions of a key to search for, besides the first."""
PAUSE_S = 0.05
GIVES_UP_S = 20.0


@dataclass(repr=False)
class Canaries:
    """`secrets` by name, and the label, which is not secret."""

    label: str
    secrets: dict[str, bytes] = field(default_factory=dict)


def make_canaries(world: World, key: str, rounds: int = 2) -> Canaries:
    """Creates the exportable `key` and uses it for `rounds` rounds, each with a new version. Raises QkmsError."""
    payments = world.payments
    ledger = world.ledger
    context = {"tenant": secrets.token_hex(8)}
    found = Canaries(secrets.token_hex(16))
    payments.create_key(key, labels={"note": found.label}, exportable=True)
    for round_ in range(rounds):
        plaintext = secrets.token_bytes(MATERIAL_BYTES)
        encrypted = payments.encrypt(key, plaintext, context=context)
        data_key = payments.generate_data_key(key, context=context)
        found.secrets |= {
            f"plaintext {round_}": plaintext,
            f"data key {round_}": data_key.plaintext,
            f"derived key {round_}": payments.derive_key(key, context=context).key,
        }
        decrypted = ledger.decrypt(key, encrypted.ciphertext, context=context)
        assert decrypted.plaintext == plaintext
        with suppress(QkmsError):
            ledger.decrypt(key, encrypted.ciphertext, context={"tenant": "other"})
        with suppress(QkmsError):
            payments.encrypt("nobody-made-this", plaintext)
        payments.rotate_key(key)
    found.secrets |= exported(world, [key]) | _imported(world, key) | _of_a_session(world)
    found.secrets |= asyncio.run(_of_encryptors(world))
    return found


def exported(world: World, keys: Iterable[str]) -> dict[str, bytes]:
    """The material of the first and the newest versions of each exportable key.

    Skips versions that cannot be exported.
    """
    found: dict[str, bytes] = {}
    for key in keys:
        with suppress(QkmsError):
            newest = world.payments.get_key(key).primary_version
            for version in sorted({1, *range(max(1, newest - NEWEST + 1), newest + 1)}):
                with suppress(QkmsError):
                    material = world.payments.export_version(key, version).material
                    found[f"{key} version {version}"] = material
    return found


def _imported(world: World, key: str) -> dict[str, bytes]:
    material = secrets.token_bytes(MATERIAL_BYTES)
    world.payments.import_version(key, material)
    return {"imported material": material}


def _of_a_session(world: World) -> dict[str, bytes]:
    payments = world.payments
    ledger = world.ledger
    session_id = uuid.uuid4()
    with ThreadPoolExecutor(max_workers=1) as pool:
        opening = pool.submit(payments.open_session, ledger.principal, session=session_id)
        session = ledger.join_session(session_id, initiator=payments.principal)
        assert opening.result().fingerprint() == session.fingerprint()
    return {
        "session key of one direction": session.send_key(),
        "session key of the other direction": session.receive_key(),
        "session exporter": session.exporter_key(),
    }


async def _of_encryptors(world: World) -> dict[str, bytes]:
    """An SAE key held for the slave and a collected one, both as bytes and in their transport encoding."""
    here, there, *_ = world.observer.serving_nodes
    async with encryptor_of(world, "sae:a") as a, encryptor_of(world, "sae:b") as b:
        held, given = [await _keys(lambda: a.draw(here, "sae:b")) for _ in range(2)]
        assert await _keys(lambda: b.collect(there, "sae:a", *given)) == given
    keys = {f"SAE key {key_id}": key for key_id, key in (held | given).items()}
    return keys | {f"{name} in base64": base64.b64encode(key) for name, key in keys.items()}


async def _keys(ask: Callable[[], Awaitable[KeyDelivery]]) -> dict[str, bytes]:
    """The keys in the answer. Asks again while the nodes elect a leader, since such a request had no effect."""
    gives_up = time.monotonic() + patient(GIVES_UP_S)
    answer = await ask()
    while answer.reason == "NO_QUORUM" and time.monotonic() < gives_up:
        await asyncio.sleep(PAUSE_S)
        answer = await ask()
    return answer.keys
