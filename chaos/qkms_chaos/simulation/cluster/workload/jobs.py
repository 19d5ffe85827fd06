"""A provisioning job that keeps nothing but its request ids, and starts from its beginning after every crash."""

import asyncio
import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from uuid import uuid4

from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_client import QkmsError
from qkms_client.errors import Conflict, IllegalTransition, RequestIdReused

CALL_S = 3.0


class Job:
    """Checks the invariant `repeats-replay`: a step that has succeeded gives the same result in later runs."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self._cluster = cluster
        self._rng = rng
        self._key = f"job-{uuid4().hex[:8]}"
        self._rotates_root = rng.random() < 0.3
        self._ids: dict[str, str] = {}
        self._results: dict[str, int] = {}

    async def run(self) -> None:
        """Runs the job once, until it ends, fails or crashes."""
        with suppress(QkmsError, TimeoutError):
            async with asyncio.timeout(10 ** self._rng.uniform(-1.5, 1)):
                await self._take_steps()

    async def _take_steps(self) -> None:
        kms = self._cluster.operator
        key = self._key
        await self._step("create", partial(kms.create_key, key), lambda done: done.primary_version)
        await self._step("rotate", partial(kms.rotate_key, key), lambda done: done.version.version)
        staged = await self._step("stage", partial(kms.stage_version, key), lambda done: done.version)
        # This step has no fixed id, so it is a new request, also after the activation.
        self._ids.pop("validate", None)
        await self._step("validate", partial(kms.validate_version, key, staged), lambda done: done.version)
        activate = partial(kms.activate_version, key, staged, immediately=True)
        await self._step("activate", activate, lambda done: done.version.version)
        if self._rotates_root:
            await self._step("rotate the root", kms.rotate_root, lambda done: done.expected_epoch)
        await self._step("rotate again", partial(kms.rotate_key, key), lambda done: done.version.version)

    async def _step[T](self, name: str, call: Callable[..., Awaitable[T]], describe: Callable[[T], int]) -> int:
        runtime = self._cluster.runtime
        request = self._ids.setdefault(name, str(uuid4()))
        try:
            result = describe(await call(request_id=request, timeout=CALL_S))
        except (RequestIdReused, Conflict, IllegalTransition) as error:
            if name in self._results or isinstance(error, RequestIdReused):
                runtime.breach("repeats-replay", f"{self._key}: the repeated step {name} ended with {error}")
            raise
        if (first := self._results.setdefault(name, result)) != result:
            runtime.breach("repeats-replay", f"{self._key}: the step {name} gave {first}, and then {result}")
        return result
