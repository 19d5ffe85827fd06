"""The general workload: sets up keys and permissions, runs the services, and checks their data at the end.

There is a service at each node, and one that roams. Because faults overlap, an error that asks for a retry is
accepted, except beside a lost minority.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from datetime import timedelta
from functools import partial
from typing import Any
from uuid import uuid4

from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.configuration import OPERATOR
from qkms_chaos.simulation.cluster.qkd.plan import SHARED_KEY
from qkms_chaos.simulation.cluster.workload.changes import ALLOWED, POLICY, Changes
from qkms_chaos.simulation.cluster.workload.histories import Histories
from qkms_chaos.simulation.cluster.workload.imports import import_password
from qkms_chaos.simulation.cluster.workload.pod import Platform, Pod
from qkms_chaos.simulation.cluster.workload.service import CONTEXT, Database, Service
from qkms_chaos.simulation.cluster.workload.signing_key import KEY as SIGNING_KEY
from qkms_chaos.simulation.cluster.workload.signing_key import settle_signing_key
from qkms_chaos.simulation.cluster.workload.watcher import Watcher
from qkms_client import QkmsError, batch
from qkms_client.errors import CiphertextRejected, KeyNotFound, VersionLost
from qkms_node.ledger.keys.records import VersionState

KEYS = ("a", "b", "c")
CALLS_PER_S = 14
"""Of all services together."""


class Workload:
    """`services`: one that is bound to each machine, and one that roams. `is_ready`: set once they run."""

    def __init__(self, cluster: Cluster, stack: ExitStack) -> None:
        self._cluster = cluster
        self._rng = cluster.runtime.make_rng("workload")
        self._database = Database(list(KEYS))
        self._watcher: Watcher | None = None
        self._pod: Pod | None = None
        self.platform = Platform(cluster)
        self._uses: list[asyncio.Task[None]] = []
        self.services: list[Service] = []
        self.changes = Changes(cluster)
        self.histories = Histories(cluster, stack)
        self.revision = 0
        """The revision at which keys and permissions were set up."""
        self.is_ready = asyncio.Event()

    async def start(self) -> None:
        """Returns when the services run. Raises QkmsError if the cluster does not accept the setup."""
        cluster = self._cluster
        operator = self._cluster.operator
        rng = self._rng
        principals = ("spiffe://qkms.dev/service/*",)
        await cluster.retry(partial(operator.create_policy, POLICY, [ALLOWED], request_id=uuid4()))
        role = partial(operator.create_role, POLICY, principals=principals, policies=[POLICY], request_id=uuid4())
        await asyncio.gather(cluster.retry(role), *(cluster.retry(self._draw_key(key)) for key in KEYS))
        if cluster.plan.logins:
            await self.platform.register()
            self._pod = Pod(cluster, self.platform)
        self.revision = operator.revision
        sites = [*((name, True) for name in cluster.hosts), (rng.choice(cluster.plan.machines), False)]
        self.services = [
            Service(cluster, self._database, site, self.revision, bound=bound) for site, bound in sites
        ]
        for service in (*self.services, *self._create_local_service()):
            self._uses.append(service.process.spawn(service.run(len(sites) / CALLS_PER_S)))
        if (imports := cluster.runtime.make_rng("imports")).random() < 0.3:
            self._uses.append(asyncio.create_task(import_password(cluster, imports)))
        self._watcher = Watcher(self.services[-1])
        self.services[-1].process.spawn(self._watcher.run())
        self.is_ready.set()

    async def stop(self) -> None:
        """Ends the services' uses of keys, and automatic rotations."""
        for task in self._uses:
            task.cancel()
        for name, key in self._cluster.truth.latest.keys.items():
            if key.rotation_period_ms:
                await self._cluster.retry(
                    partial(self._cluster.operator.update_key, name, rotation_period=timedelta())
                )
        await settle_signing_key(self._cluster)

    async def check(self) -> None:
        """Checks at a cluster at rest that every node serves every key, and that all ciphertexts decrypt."""
        cluster = self._cluster
        self.changes.check()
        self.histories.check()
        services = [s for s in self.services[:-1] if cluster.hosts[s.site] in cluster.holders]
        await asyncio.gather(*(service.process.spawn(self._check_keys(service)) for service in services))
        assert self._watcher is not None
        watcher = self._watcher
        if not await cluster.wait_until(lambda: watcher.is_complete):
            cluster.runtime.breach("watch-complete", "a watch never delivered the last events")
        if self._pod is not None:
            await self._pod.check()
        await self._lift_restrictions()
        await asyncio.gather(*(self._check_ciphertexts(s, s is services[0]) for s in services))

    def _create_local_service(self) -> list[Service]:
        """Returns a service that belongs to one site, or none if the cluster has only one site.

        Its profile either names the site, or lists only one node, from which the site follows.
        """
        cluster = self._cluster
        sites = self._cluster.plan.topology
        if len(sites.names) < 2:
            return []
        rng = cluster.runtime.make_rng("local")
        initial = cluster.plan.machines[: cluster.plan.nodes]
        node = rng.choice([name for name in initial if name not in sites.witnesses])
        # Without a declaration, a client may not know yet that it has a site.
        is_named, may_leave = (sites.declared != "none" and rng.random() < 0.5 for _ in range(2))
        service = Service(
            cluster,
            self._database,
            node,
            self.revision,
            bound=False,
            listed=initial if is_named else [node],
            name="local",
            site_name=sites.site_of[node] if is_named else "",
            leave_site=may_leave,
        )
        cluster.may_leave[service.name] = may_leave
        return [service]

    def _draw_key(self, key: str) -> Callable[[], Awaitable[object]]:
        rng = self._rng
        return partial(
            self._cluster.operator.create_key,
            key,
            max_staleness=timedelta(seconds=rng.choice((0, 1, 1, 1, 2, 2, 2, 5))),
            rotation_period=timedelta(seconds=rng.uniform(3, 10)) if rng.random() < 0.1 else None,
            exportable=True,
            allow_leases=True,
            allow_compromised_decrypt=rng.random() < 0.6,
            prefer_qkd=rng.random() < 0.3,
            request_id=uuid4(),
        )

    async def _check_keys(self, service: Service) -> None:
        for key in KEYS:
            before = service.unanswered
            await service.encrypt(key, by_default=True)
            if service.unanswered > before:
                self._cluster.runtime.breach("recovers", f"{service.site} does not serve keys/{key}")

    async def _lift_restrictions(self) -> None:
        operator = self._cluster.operator
        facts = self._cluster.truth.latest
        await asyncio.gather(*(operator.enable_key(key) for key in KEYS if facts.keys[key].disabled))
        suspended = [at for at, version in facts.versions.items() if version.state is VersionState.SUSPENDED]
        await asyncio.gather(*(operator.enable_version(*at) for at in suspended if at[0] in KEYS))
        facts = self._cluster.truth.latest
        closed = [
            key for key in KEYS if facts.versions[key, facts.keys[key].primary].state is not VersionState.ACTIVE
        ]
        await asyncio.gather(*map(operator.rotate_key, closed))

    async def _check_ciphertexts(self, service: Service, all_of_them: bool) -> None:
        """Every node encrypts with every key. One decrypts all ciphertexts; the others, one of each version."""
        versions = self._cluster.truth.latest.versions
        stored = self._database.ciphertexts
        usable = (VersionState.ACTIVE, VersionState.DEACTIVATED)
        chosen = stored if all_of_them else list({(each.key, each.version): each for each in stored}.values())
        states = {at: version.state for at, version in versions.items()}
        chosen = [each for each in chosen if states.get((each.key, each.version)) in (*usable, None)]
        async with self._cluster.connect(
            OPERATOR, [service.site], revision=self._cluster.operator.revision
        ) as client:
            results = await client.batch(batch.decrypt(each.key, each.data, context=CONTEXT) for each in chosen)
            keys = self._cluster.truth.latest.keys
            special: dict[str, batch.Item[Any]] = {
                SIGNING_KEY: batch.sign(SIGNING_KEY, b""),
                SHARED_KEY: batch.mac(SHARED_KEY, b""),
            }
            uses = {key: special.get(key, batch.encrypt(key, b"")) for key in keys}
            if (
                SHARED_KEY in keys
                and states.get((SHARED_KEY, keys[SHARED_KEY].primary)) is not VersionState.ACTIVE
            ):
                del uses[SHARED_KEY]  # only the partner can give it a version
            for key, made in zip(uses, await client.batch(uses.values()), strict=True):
                if isinstance(made, QkmsError):
                    self._cluster.runtime.breach("recovers", f"{service.site} does not serve keys/{key}: {made}")
        for each, result in zip(chosen, results, strict=True):
            if (each.key, each.version) not in states and isinstance(result, VersionLost | KeyNotFound):
                self._cluster.runtime.reach("a ciphertext's version is lost")
            elif (
                isinstance(result, CiphertextRejected)
                and (each.key, each.version) in self._cluster.truth.contested
            ):
                continue
            elif isinstance(result, QkmsError) or result.plaintext != each.plaintext:
                self._cluster.runtime.breach(
                    "ciphertexts-decrypt",
                    f"{service.site} returns {result} for keys/{each.key}, version {each.version}",
                )
