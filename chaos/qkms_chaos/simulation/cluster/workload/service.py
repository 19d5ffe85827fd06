"""A service that uses keys all the time, in every way and at every consistency level."""

import asyncio
import os
import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial
from typing import Any

from qkms.pki.development import Identity
from qkms_chaos.simulation.cluster.checks.uses import Action, Use, judge_error, judge_result
from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.rpc.transport import draw_moment
from qkms_client import Consistency, QkmsError, at_least, bounded, linearizable
from qkms_client.aio.batching import STREAM_THRESHOLD
from qkms_client.consistency import STALE_OK

APP = Identity("service", "app")
CONTEXT = {"table": "customers"}


@dataclass(frozen=True)
class Ciphertext:
    """What a caller was handed, and may have stored."""

    key: str
    version: int
    data: bytes
    plaintext: bytes


@dataclass
class Database:
    """What all services share: the keys that they use, and their ciphertexts."""

    keys: list[str]
    ciphertexts: list[Ciphertext] = field(default_factory=list)


class Service:
    """A process at the node `site`. It calls only that node if it is `bound`, and otherwise any.

    While `impatient` is positive, it cancels some of its calls at a random await.
    """

    def __init__(self, cluster: Cluster, database: Database, site: str, revision: int, *, bound: bool) -> None:
        self.name = f"app@{site}" if bound else f"roaming@{site}"
        self.site = site
        self.process = cluster.start_client_process(self.name, site)
        self.rng: random.Random = cluster.runtime.make_rng(self.name)
        self.cluster = cluster
        self.database = database
        self.impatient = 0
        nodes = [site] if bound else self.rng.sample(cluster.plan.machines, len(cluster.plan.machines))
        timeout_s = (1.5 if bound else 3.0) + 6 * cluster.plan.round_trip_ms / 1000
        self.client = cluster.connect(APP, nodes, revision, timeout_s=timeout_s, attempt_timeout_s=timeout_s / 2)

    async def run(self, pause_s: float) -> None:
        """Makes calls until it is cancelled."""
        uses = (
            self.encrypt,
            self.decrypt,
            self.encrypt_leased,
            self.decrypt_leased,
            self.get,
            self.export,
            self.burst,
        )
        while True:
            [use] = self.rng.choices(uses, (30, 18, 18, 10, 10, 8, 0.5))
            key = self.rng.choice(self.database.keys)
            is_denied = key in self.cluster.truth.latest.denied
            await (self.trespass if is_denied and self.rng.random() < 0.4 else use)(key)
            await asyncio.sleep(self.rng.uniform(0, 2 * pause_s))

    async def encrypt(self, key: str, *, by_default: bool = False) -> bool:
        """Encrypts at a node. Like the other uses, returns False if the call ended without a definite answer."""
        consistency = None if by_default else self._draw_consistency()
        return await self._encrypt(key, consistency, partial(self.client.encrypt, key, consistency=consistency))

    async def encrypt_leased(self, key: str) -> bool:
        """Encrypts in this process."""
        return await self._encrypt(key, None, self.client.leased_key(key).encrypt)

    async def decrypt(self, key: str, chosen: Ciphertext | None = None) -> bool:
        """Decrypts at a node; by default, what any service has recently encrypted."""
        consistency = linearizable() if chosen else self._draw_consistency()
        call = partial(self.client.decrypt, key, consistency=consistency)
        return await self._decrypt(chosen or self._choose(key), consistency, call)

    async def decrypt_leased(self, key: str) -> bool:
        """Decrypts in this process."""
        return await self._decrypt(self._choose(key), None, self.client.leased_key(key).decrypt)

    async def get(self, key: str) -> bool:
        """Reads the key's primary version."""
        use = self.begin("get", key, 0, self._draw_consistency())
        found = await self._call(use, self.client.get_key(key, consistency=use.consistency))
        if found and not isinstance(found, QkmsError):
            judge_result(self.cluster, use, found.primary_version, found.header)
        return found is not None

    async def export(self, key: str) -> bool:
        """Exports a version that has encrypted something."""
        chosen = self._choose(key)
        if chosen is None:
            return False
        use = self.begin("export", key, chosen.version, self._draw_consistency())
        found = await self._call(use, self.client.export_version(key, chosen.version, consistency=use.consistency))
        if found and not isinstance(found, QkmsError):
            judge_result(self.cluster, use, found.version, found.header)
        return found is not None

    async def burst(self, key: str) -> bool:
        """Makes so many calls at once that the SDK sends some over a stream."""
        return all(await asyncio.gather(*(self.encrypt(key) for _ in range(STREAM_THRESHOLD + 3))))

    async def trespass(self, key: str) -> bool:
        """Tries to change a key that it has been denied."""
        use = self.begin("change", key)
        done = await self._call(use, self.client.enable_key(key))
        if done and not isinstance(done, QkmsError):
            judge_result(self.cluster, use, 0, done.header)
        return done is not None

    def begin(self, action: Action, key: str, version: int = 0, consistency: Consistency | None = None) -> Use:
        """Describes a call that begins now."""
        return Use(self.name, action, key, version, consistency, self.cluster.runtime.now, self.client.revision)

    def limit_patience(self) -> asyncio.Timeout:
        """Cancels the block at a random await, for some calls while the service is impatient."""
        return asyncio.timeout(draw_moment(self.rng) if self.impatient and self.rng.random() < 0.5 else None)

    async def _encrypt(
        self, key: str, consistency: Consistency | None, call: Callable[..., Awaitable[Any]]
    ) -> bool:
        use, plaintext = self.begin("encrypt", key, 0, consistency), os.urandom(12)
        made = await self._call(use, call(plaintext, context=CONTEXT))
        if made and not isinstance(made, QkmsError):
            judge_result(self.cluster, use, made.version, made.header)
            self.database.ciphertexts.append(Ciphertext(key, made.version, made.ciphertext, plaintext))
            version = self.cluster.truth.latest.versions.get((key, made.version))
            if version is not None and made.grade.value != version.grade:
                self.cluster.runtime.breach("honest-grade", f"{use}: reported as {made.grade.name}")
        return made is not None

    async def _decrypt(
        self, chosen: Ciphertext | None, consistency: Consistency | None, call: Callable[..., Awaitable[Any]]
    ) -> bool:
        if chosen is None:
            return False
        use = self.begin("decrypt", chosen.key, chosen.version, consistency)
        opened = await self._call(use, call(chosen.data, context=CONTEXT))
        if opened and not isinstance(opened, QkmsError):
            judge_result(self.cluster, use, opened.version, opened.header)
            if opened.plaintext != chosen.plaintext:
                self.cluster.runtime.breach("ciphertexts-decrypt", f"{use}: returned another plaintext")
        return opened is not None

    async def _call(self, use: Use, call: Awaitable[Any]) -> Any:
        """Returns the result, or a final error that it has judged; None if there is neither."""
        try:
            async with self.limit_patience():
                return await call
        except TimeoutError:
            return None
        except QkmsError as error:
            self.cluster.runtime.trace(self.name, f"{use.action} keys/{use.key}", error.reason)
            return error if judge_error(self.cluster, use, error) else None

    def _choose(self, key: str) -> Ciphertext | None:
        own = [each for each in self.database.ciphertexts[-60:] if each.key == key]
        return self.rng.choice(own) if own else None

    def _draw_consistency(self) -> Consistency | None:
        named = (linearizable(), STALE_OK, at_least(max(1, self.client.revision)), bounded(timedelta(minutes=1)))
        return self.rng.choice((None, None, None, *named))
