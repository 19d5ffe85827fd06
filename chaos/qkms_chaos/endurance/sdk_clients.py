"""What services and operators do through the SDK, with its default settings."""

import asyncio
import random
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from uuid import uuid4

from qkms_chaos.endurance.deployment import KEY, Deployment
from qkms_chaos.endurance.outcomes import Activity, require_equal
from qkms_client import AsyncClient, AuditChain, Key, Login, Profile, VersionState, batch, load_profile
from qkms_dev.cluster.logins import list_login_addresses

PLAINTEXT = b"an ordinary record"
PREFIX = "key-"
LIFETIME = timedelta(seconds=20)
"""A key lives for longer than a root, so that it is rewrapped before it is deleted."""


class SdkClients:
    """`service` lives as long as the run. The other clients live for one activity."""

    def __init__(self, deployment: Deployment, service: AsyncClient, rng: random.Random) -> None:
        self._layout = deployment.layout
        self._cluster = deployment.world.cluster
        self._service = service
        self._leased = service.leased_key(KEY)
        self._rng = rng
        self.deleted_keys = 0

    def list_activities(self) -> list[Activity]:
        """Returns the activities, which run side by side."""
        return [
            Activity(self._use_key, 0.05),
            Activity(self._use_lease, 0.1),
            Activity(self._send_batch, 0.5),
            Activity(self._manage_key, 1.0, adds_state=True),
            Activity(self._delete_keys, 1.0),
            Activity(self._watch, 0.1),
            Activity(self._run_job, 0.3),
            Activity(self._log_in, 0.5, adds_state=True),
            Activity(self._operate, 2.0),
            Activity(self._create_token, 2.0, adds_state=True),
        ]

    async def _use_key(self, client: AsyncClient | None = None) -> None:
        client = client or self._service
        context = {"tenant": str(uuid4())}
        encrypted = await client.encrypt(KEY, PLAINTEXT, context=context)
        require_equal((await client.decrypt(KEY, encrypted.ciphertext, context=context)).plaintext, PLAINTEXT)

    async def _use_lease(self) -> None:
        context = {"tenant": self._rng.choice(["regular", str(uuid4())])}
        encrypted = await self._leased.encrypt(PLAINTEXT, context=context)
        decrypted = await self._service.decrypt(KEY, encrypted.ciphertext, context=context)
        require_equal(decrypted.plaintext, PLAINTEXT)

    async def _send_batch(self) -> None:
        for result in await self._service.batch([batch.encrypt(KEY, PLAINTEXT)] * 20):
            if isinstance(result, Exception):
                raise result

    async def _manage_key(self) -> None:
        name = f"{PREFIX}{uuid4()}"
        await self._service.create_key(name)
        await self._service.rotate_key(name)
        await self._service.destroy_version(name, 1, grace=timedelta(seconds=5))

    async def _delete_keys(self) -> None:
        """Deletes all old keys, in whatever state an abandoned activity has left them."""
        async for key in self._service.list_keys(prefix=PREFIX):
            if key.create_time and key.create_time + LIFETIME < datetime.now(UTC):
                await self._delete_key(key)

    async def _delete_key(self, key: Key) -> None:
        for version in await self._service.list_versions(key):
            if version.state is VersionState.ACTIVE:
                await self._service.disable_version(version)
            if version.state not in (VersionState.DESTROY_SCHEDULED, VersionState.DESTROYED):
                await self._service.destroy_version(version, grace=timedelta(0))
        await self._service.delete_key(key)
        self.deleted_keys += 1

    async def _watch(self) -> None:
        async with self._service.watch_keys() as events:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._rng.uniform(0, 3)):
                    async for _ in events:
                        pass

    async def _run_job(self) -> None:
        async with AsyncClient(load_profile(self._layout.service_profile("ledger"))) as client:
            await self._use_key(client)

    async def _log_in(self) -> None:
        login = Login(list_login_addresses(self._cluster), token_file=self._layout.folder / "login.jwt")
        async with AsyncClient(Profile(ca=self._cluster.authority.certificate_path, login=login)) as client:
            await self._use_key(client)

    async def _create_token(self) -> None:
        async with AsyncClient(load_profile(self._layout.profile)) as client:
            await client.create_token(self._service.principal, ttl=timedelta(seconds=60))

    async def _operate(self) -> None:
        async with AsyncClient(load_profile(self._layout.profile)) as client:
            node = self._rng.choice(self._layout.nodes)
            await client.status(node)
            await anext(aiter(client.query_audit(AuditChain.CALLS, node=node, newest_first=True)), None)
