"""Changes of keys and permissions. A service uses a key right after it has changed it."""

import uuid
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import timedelta
from functools import partial
from typing import Any

from qkms_chaos.simulation.cluster.checks.uses import judge_error, judge_result
from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.workload.service import Service
from qkms_client import QkmsError, Rule
from qkms_client.errors import OutcomeUnknown
from qkms_node.ledger.keys.records import KeyRecord, VersionState

POLICY = "services"
ALLOWED = Rule(("crypto.*", "keys.*", "sessions.*"), ("*",))
_DENIABLE = (
    *("crypto.*", "keys.export", "keys.get", "keys.rotate", "keys.disable", "keys.enable"),
    *("keys.compromise", "keys.destroy", "keys.stage", "keys.abort"),
)
_OF_VERSIONS = frozenset({"ILLEGAL_TRANSITION", "VERSION_IS_PRIMARY"})
"""Refusals that `workload.histories` checks, on another key."""


class Changes:
    """`refused`: the requests that a client was told had no effect, with that error."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.refused: dict[str, str] = {}
        self._created = 0

    async def make_one(self, service: Service) -> None:
        """Makes a random change, which more often lifts a restriction than imposes one."""
        rng = service.rng
        client = service.client
        facts = self._cluster.truth.latest
        key = rng.choice(service.database.keys)
        primary = facts.keys[key].primary
        number = rng.choice(
            (primary, rng.choice([n for name, n in facts.versions if name == key and n <= primary]))
        )
        is_suspended = facts.versions[key, number].state is VersionState.SUSPENDED
        grace = timedelta(seconds=rng.choice((0, 2)))
        choices: list[tuple[int, Callable[..., Awaitable[Any]]]] = [
            (6, partial(client.rotate_key, key, expected_primary_version=primary)),
            (12, partial(client.enable_key, key))
            if facts.keys[key].disabled
            else (4, partial(client.disable_key, key)),
            (
                8 if is_suspended else 3,
                partial(client.enable_version if is_suspended else client.disable_version, key, number),
            ),
            (1, partial(client.compromise_version, key, number)),
            (1, partial(client.destroy_version, key, number, grace=grace)),
        ]
        [(_, change)] = rng.choices(choices, [weight for weight, _ in choices])
        await self._change(service, key, change)
        await service.encrypt(key, by_default=True)

    async def create_key(self, service: Service) -> None:
        """Creates a key, and uses it at once."""
        self._created += 1
        key = f"new-{self._created}"
        await self._change(service, key, partial(service.client.create_key, key))
        await service.encrypt(key, by_default=True)

    async def deny(self, keys: list[str]) -> None:
        """Replaces the services' policy by one that denies them these keys."""
        rules = [ALLOWED, Rule(_DENIABLE, tuple(keys), allow=False)] if keys else [ALLOWED]
        with suppress(QkmsError):
            await self._cluster.operator.update_policy(POLICY, rules, timeout=5)

    def check(self) -> None:
        """Reports a breach if a refused request has had an effect."""
        for request, error in self.refused.items():
            if request in self._cluster.truth.effects:
                self._cluster.runtime.breach("one-effect", f"{request} took effect, but ended with {error}")

    async def _change(self, service: Service, key: str, change: Callable[..., Awaitable[Any]]) -> None:
        """Sends a request again, as users are told to, while its outcome is unknown."""
        request = str(uuid.uuid4())
        use = service.begin("change", key)
        before = self._cluster.truth.latest.keys.get(key)
        for attempt in range(3):
            try:
                async with service.cancel_randomly():
                    done = await change(request_id=request)
            except TimeoutError, OutcomeUnknown:
                self._cluster.runtime.reach("an outcome is unknown")
                continue
            except QkmsError as error:
                if not attempt:
                    self.refused[request] = str(error)
                during = [facts.keys.get(key) for facts in self._cluster.truth.list_since(use.start)]
                if not any(_explains(error.reason, before, then) for then in during):
                    judge_error(self._cluster, use, error)
            else:
                judge_result(self._cluster, use, 0, done.header)
            return


def _explains(reason: str, before: KeyRecord | None, then: KeyRecord | None) -> bool:
    """True if the ledger may refuse a change with this code, once the key has gone from `before` to `then`."""
    if before is None or then is None:
        return False
    if reason == "VERSION_CONFLICT":
        return then.primary != before.primary
    return then.disabled if reason == "KEY_DISABLED" else reason in _OF_VERSIONS
