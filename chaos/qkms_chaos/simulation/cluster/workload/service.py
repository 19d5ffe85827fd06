"""A service that uses keys all the time, in every way and at every consistency level."""

import asyncio
import os
import random
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial

from qkms.pki.development import Identity
from qkms_chaos.simulation.cluster.checks.uses import Action, Use, judge_error, judge_result
from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.rpc.transport import draw_moment
from qkms_client import Consistency, QkmsError, at_least, bounded, linearizable
from qkms_client.aio.batching import STREAM_THRESHOLD
from qkms_client.consistency import STALE_OK
from qkms_client.types import Encrypted
from qkms_client.types.secret import Decrypted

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
    """A service whose process runs at the node `site`.

    Args:
        bound: Whether it calls only that node. Otherwise it may call any.
        listed: The machines in its profile if it is not bound. The default is all of them.
        site_name: The field `site` of its profile.

    Attributes:
        cancelling: While this is positive, the service cancels some of its calls at a random await.
        unanswered: The number of calls that ended with neither a result nor a final error.
    """

    def __init__(
        self,
        cluster: Cluster,
        database: Database,
        site: str,
        revision: int,
        *,
        bound: bool,
        listed: Sequence[str] = (),
        name: str = "",
        site_name: str = "",
        leave_site: bool = True,
    ) -> None:
        self.name = f"{name or ('app' if bound else 'listing' if listed else 'roaming')}@{site}"
        self.site = site
        self.process = cluster.start_client_process(self.name, site)
        self.rng: random.Random = cluster.runtime.make_rng(self.name)
        self.cluster = cluster
        self.database = database
        self.cancelling = 0
        self.unanswered = 0
        listed = listed or cluster.plan.machines
        nodes = [site] if bound else self.rng.sample(listed, len(listed))
        timeout_s = (1.5 if bound else 3.0) + 6 * cluster.plan.round_trip_ms / 1000
        self.client = cluster.connect(
            APP,
            nodes,
            revision,
            pin_endpoints=bound,
            timeout_s=timeout_s,
            attempt_timeout_s=timeout_s / 2,
            site=site_name,
            leave_site=leave_site,
        )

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
            await (self.write_denied if is_denied and self.rng.random() < 0.4 else use)(key)
            await asyncio.sleep(self.rng.uniform(0, 2 * pause_s))

    async def encrypt(self, key: str, *, by_default: bool = False) -> None:
        """Encrypts at a node; with `by_default`, at the consistency that the SDK chooses."""
        consistency = None if by_default else self._draw_consistency()
        await self._encrypt(key, consistency, partial(self.client.encrypt, key, consistency=consistency))

    async def encrypt_leased(self, key: str) -> None:
        """Encrypts in this process."""
        await self._encrypt(key, None, self.client.leased_key(key).encrypt)

    async def decrypt(self, key: str) -> None:
        """Decrypts at a node what any service has recently encrypted."""
        consistency = self._draw_consistency()
        await self._decrypt(key, consistency, partial(self.client.decrypt, key, consistency=consistency))

    async def decrypt_leased(self, key: str) -> None:
        """Decrypts in this process."""
        await self._decrypt(key, None, self.client.leased_key(key).decrypt)

    async def get(self, key: str) -> None:
        """Reads the key's primary version."""
        use = self.begin("get", key, 0, self._draw_consistency())
        if found := await self._call(use, self.client.get_key(key, consistency=use.consistency)):
            judge_result(self.cluster, use, found.primary_version, found.header)

    async def export(self, key: str) -> None:
        """Exports a version that has encrypted something."""
        if chosen := self._choose(key):
            use = self.begin("export", key, chosen.version, self._draw_consistency())
            call = self.client.export_version(key, chosen.version, consistency=use.consistency)
            if found := await self._call(use, call):
                judge_result(self.cluster, use, found.version, found.header)

    async def burst(self, key: str) -> None:
        """Makes so many calls at once that the SDK sends some over a stream."""
        await asyncio.gather(*(self.encrypt(key) for _ in range(STREAM_THRESHOLD + 3)))

    async def write_denied(self, key: str) -> None:
        """Tries to change a key that it has been denied."""
        use = self.begin("change", key)
        if done := await self._call(use, self.client.enable_key(key)):
            judge_result(self.cluster, use, 0, done.header)

    def begin(self, action: Action, key: str, version: int = 0, consistency: Consistency | None = None) -> Use:
        """Describes a call that begins now."""
        return Use(self.name, action, key, version, consistency, self.cluster.runtime.now, self.client.revision)

    def cancel_randomly(self) -> asyncio.Timeout:
        """Cancels the block at a random await, for some calls while the service is `cancelling`."""
        return asyncio.timeout(draw_moment(self.rng) if self.cancelling and self.rng.random() < 0.5 else None)

    async def _encrypt(
        self, key: str, consistency: Consistency | None, encrypt: Callable[..., Awaitable[Encrypted]]
    ) -> None:
        use = self.begin("encrypt", key, 0, consistency)
        plaintext = os.urandom(12)
        if made := await self._call(use, encrypt(plaintext, context=CONTEXT)):
            judge_result(self.cluster, use, made.version, made.header)
            self.database.ciphertexts.append(Ciphertext(key, made.version, made.ciphertext, plaintext))
            version = self.cluster.truth.latest.versions.get((key, made.version))
            if version is not None and made.grade.value != version.grade:
                self.cluster.runtime.breach("honest-grade", f"{use}: reported as {made.grade.name}")

    async def _decrypt(
        self, key: str, consistency: Consistency | None, decrypt: Callable[..., Awaitable[Decrypted]]
    ) -> None:
        if (chosen := self._choose(key)) is None:
            return
        use = self.begin("decrypt", key, chosen.version, consistency)
        if opened := await self._call(use, decrypt(chosen.data, context=CONTEXT)):
            judge_result(self.cluster, use, opened.version, opened.header)
            if opened.plaintext != chosen.plaintext:
                self.cluster.runtime.breach("ciphertexts-decrypt", f"{use}: returned another plaintext")

    async def _call[T](self, use: Use, call: Awaitable[T]) -> T | None:
        """Returns the result; None after an error, which it judges."""
        try:
            async with self.cancel_randomly():
                return await call
        except TimeoutError:
            self.unanswered += 1
        except QkmsError as error:
            self.cluster.runtime.trace(self.name, f"{use.action} keys/{use.key}", error.reason)
            self.unanswered += not judge_error(self.cluster, use, error)
        return None

    def _choose(self, key: str) -> Ciphertext | None:
        own = [each for each in self.database.ciphertexts[-60:] if each.key == key]
        return self.rng.choice(own) if own else None

    def _draw_consistency(self) -> Consistency | None:
        named = (linearizable(), STALE_OK, at_least(max(1, self.client.revision)), bounded(timedelta(minutes=1)))
        return self.rng.choice((None, None, None, *named))
