"""An operator brings material from the eavesdropper's dictionary."""

import asyncio
import random
from contextlib import suppress

from qkms_chaos.simulation.cluster.checks.dictionary import DICTIONARY
from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_client import QkmsError

KEY = "brought"
CALL_S = 3.0


async def import_password(cluster: Cluster, rng: random.Random) -> None:
    """Stages it in a new key. A fault may leave that undone."""
    await asyncio.sleep(rng.choice((0, rng.uniform(0, 10))))
    with suppress(QkmsError):
        await cluster.operator.create_key(KEY, timeout=CALL_S)
        await cluster.operator.import_version(KEY, rng.choice(DICTIONARY), timeout=CALL_S)
