"""One client of a load, which runs one operation after another, either at random or as requested.

It repeats operations with an unknown outcome under the same request_id; the checkers verify that there was one
effect and one answer. Plaintexts are random, so each has a different fingerprint.
"""

import random
import secrets
import uuid
from collections.abc import Awaitable, Callable
from datetime import timedelta
from functools import partial
from typing import NamedTuple

from qkms_chaos.checking.history import Outcome, Recorder, Value, fingerprint
from qkms_chaos.workload.caller import Answer, Caller, version_fields
from qkms_chaos.workload.load import BOUNDED, LINEARIZABLE, STALE, Load, Named
from qkms_client import AsyncClient, QkmsError

KEPT = 40
"""Number of a client's newest ciphertexts from which it picks one to decrypt."""


class Encrypted(NamedTuple):
    """A ciphertext, and the fingerprint of its plaintext."""

    key: str
    version: int
    ciphertext: bytes
    plaintext: str


class LoadClient:
    """`node`: the node to which the client is bound. `encrypted`: everything it has encrypted."""

    def __init__(
        self,
        name: str,
        client: AsyncClient,
        rng: random.Random,
        recorder: Recorder,
        load: Load,
        node: str = "",
    ) -> None:
        self._caller = Caller(name, recorder, node)
        self._client = client
        self._rng = rng
        self._load = load
        self._primary: dict[str, int] = {}
        """By key, as last seen."""
        self.encrypted: list[Encrypted] = []
        self._steps: list[tuple[int, Callable[[str], Awaitable[object]]]] = [
            (30, self._encrypt),
            (25, self._decrypt),
            (20, self._get),
            (load.rotate, self.rotate),
            (3, partial(self._change_older, "disable")),
            (3, partial(self._change_older, "enable")),
        ]

    async def step(self) -> None:
        """Runs one random operation on a random key."""
        weights = [weight for weight, _ in self._steps]
        [(_, do)] = self._rng.choices(self._steps, weights)
        await do(self._rng.choice(self._load.keys))

    async def create(self, key: str) -> None:
        """Creates the key. Raises QkmsError."""
        identifier = str(uuid.uuid4())

        async def call() -> Answer:
            made = await self._client.create_key(
                key, max_staleness=self._load.max_staleness, exportable=True, request_id=identifier
            )
            return {"version": made.primary_version, "replayed": made.replayed}, made.header

        if await self._caller.done("create", key, {"request_id": identifier}, call) is not Outcome.OK:
            raise QkmsError(f"keys/{key} could not be created")

    async def rotate(self, key: str) -> None:
        """Rotates the key.

        Half of the time it expects the primary version seen last, otherwise it reads the current one first.
        """
        identifier = str(uuid.uuid4())
        expected = self._primary.get(key) if self._rng.random() < 0.5 else None
        if expected is None:
            await self._get(key)
            expected = self._primary.get(key)
        if expected is None:
            return

        async def call() -> Answer:
            done = await self._client.rotate_key(key, expected_primary_version=expected, request_id=identifier)
            self._primary[key] = done.version.version
            return {**version_fields(done.version), "replayed": done.replayed}, done.header

        await self._caller.until_known("rotate", key, {"request_id": identifier, "expected": expected}, call)

    async def change(self, name: str, key: str, version: int) -> Outcome:
        """Changes a version. `name`: disable, enable, or destroy, which takes effect at once."""
        identifier = str(uuid.uuid4())

        async def call() -> Answer:
            match name:
                case "disable":
                    done = await self._client.disable_version(key, version, request_id=identifier)
                case "enable":
                    done = await self._client.enable_version(key, version, request_id=identifier)
                case _:
                    done = await self._client.destroy_version(
                        key, version, grace=timedelta(0), request_id=identifier
                    )
            return {}, done.header

        return await self._caller.until_known(name, key, {"request_id": identifier, "version": version}, call)

    async def get(self, key: str, named: Named) -> None:
        """Reads the key's primary version."""
        level, consistency = named

        async def call() -> Answer:
            found = await self._client.get_key(key, consistency=consistency)
            self._primary[key] = found.primary_version
            return {"primary": found.primary_version}, found.header

        await self._caller.done("get", key, level, call)

    async def encrypt(self, key: str, named: Named) -> Outcome:
        """Encrypts at the requested level. The key's own bound applies in any case."""
        plaintext = secrets.token_bytes(16)
        (level, consistency) = named
        its_fingerprint = fingerprint(plaintext)

        async def call() -> Answer:
            done = await self._client.encrypt(key, plaintext, consistency=consistency)
            self.encrypted.append(Encrypted(key, done.version, done.ciphertext, its_fingerprint))
            return {"version": done.version}, done.header

        return await self._caller.done("encrypt", key, {"fingerprint": its_fingerprint, **level}, call)

    async def decrypt(self, encrypted: Encrypted) -> Outcome:
        """Decrypts a ciphertext."""

        async def call() -> Answer:
            done = await self._client.decrypt(encrypted.key, encrypted.ciphertext)
            return {"fingerprint": fingerprint(done.plaintext)}, done.header

        return await self._caller.done("decrypt", encrypted.key, decrypt_arguments(encrypted), call)

    async def decrypt_any(self) -> None:
        """Decrypts one of its newest ciphertexts, if there are any."""
        if self.encrypted:
            await self.decrypt(self._rng.choice(self.encrypted[-KEPT:]))

    async def _change_older(self, name: str, key: str) -> None:
        """Changes a version that is older than the primary one, as far as this client knows."""
        newest = self._primary.get(key, 1)
        if newest >= 2:
            await self.change(name, key, self._rng.randint(max(1, newest - 3), newest - 1))

    async def _get(self, key: str) -> None:
        await self.get(key, self._rng.choices((LINEARIZABLE, BOUNDED, STALE), (5, 3, 2))[0])

    async def _encrypt(self, key: str) -> None:
        await self.encrypt(key, self._rng.choice((LINEARIZABLE, BOUNDED)))

    async def _decrypt(self, _: str) -> None:
        await self.decrypt_any()


def decrypt_arguments(encrypted: Encrypted) -> dict[str, Value]:
    """The recorded arguments of its decryption."""
    return {"version": encrypted.version, "fingerprint": encrypted.plaintext}
