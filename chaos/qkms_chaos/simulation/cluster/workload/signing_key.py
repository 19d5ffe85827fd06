"""An operator's changes of a key with a lead time. `checks.lead_times` judges what the cluster makes of them."""

import random
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import timedelta
from functools import partial
from uuid import uuid4

from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_client import QkmsError
from qkms_node.ledger.keys.records import VersionState

KEY = "tokens"
LONGEST_LEAD_S = 8
CALL_S = 3.0


async def change_signing_key(cluster: Cluster, rng: random.Random) -> None:
    """Creates the key, or makes one random change, which may be refused."""
    kms = cluster.operator
    key = cluster.truth.latest.keys.get(KEY)
    lead = timedelta(seconds=rng.choice((1, 2, rng.uniform(1, LONGEST_LEAD_S))))
    period = rng.choice((timedelta(), lead + timedelta(seconds=rng.uniform(0.1, 8))))
    choices: list[tuple[float, Callable[..., Awaitable[object]]]]
    if key is None:
        create = partial(kms.create_key, KEY, algorithm="ED25519", prefer_qkd=rng.random() < 0.3)
        choices = [(1, partial(create, lead_time=lead, rotation_period=period or None))]
    else:
        is_suspended = cluster.truth.latest.versions[KEY, key.primary].state is VersionState.SUSPENDED
        choices = [
            (6, partial(kms.begin_rotation, KEY)),
            (2, partial(kms.rotate_key, KEY)),
            (1, partial(kms.rotate_key, KEY, immediately=True)),
            (2, partial(kms.update_key, KEY, lead_time=lead, rotation_period=period)),
            (0.3, partial(kms.update_key, KEY, lead_time=timedelta())),
            (12, partial(kms.enable_key, KEY)) if key.disabled else (1, partial(kms.disable_key, KEY)),
            (12, partial(kms.enable_version, KEY, key.primary))
            if is_suspended
            else (0.5, partial(kms.disable_version, KEY, key.primary)),
            (0.5, partial(kms.compromise_version, KEY, rng.choice((key.primary, key.version_count)))),
        ]
        steps = (kms.validate_version, kms.activate_version, kms.abort_version)
        choices += [(2, partial(step, KEY, key.staged)) for step in steps if key.staged]
        choices += [] if key.staged else [(2, partial(kms.stage_version, KEY))]
    [(_, change)] = rng.choices(choices, [weight for weight, _ in choices])
    with suppress(QkmsError):
        await change(timeout=CALL_S)


async def settle_signing_key(cluster: Cluster) -> None:
    """Removes whatever blocks the key's pending rotation, and reports a breach unless that then ends by itself.

    Call it once the key has no rotation period any more.
    """
    kms = cluster.operator
    truth = cluster.truth
    if KEY not in truth.latest.keys:
        return
    await cluster.retry(partial(kms.enable_key, KEY, request_id=uuid4()))

    async def unblock() -> None:
        key = truth.latest.keys[KEY]
        if key.staged and not key.staged_automatically:
            await kms.abort_version(KEY, key.staged)
        if truth.latest.versions[KEY, key.primary].state is not VersionState.ACTIVE:
            await kms.rotate_key(KEY)
        # A clock that was ahead has left the ledger's time there, where it stands still.
        if truth.time_ms > (time.time() + LONGEST_LEAD_S) * 1000:
            await kms.update_key(KEY, lead_time=timedelta())

    await cluster.retry(unblock)
    if not await cluster.wait_until(lambda: not truth.latest.keys[KEY].next_rotation_ms):
        cluster.runtime.breach("recovers", f"the rotation of keys/{KEY} never ends: {truth.latest.keys[KEY]}")
