"""Two services at different sites establish a session, and the first to finish may close it."""

import asyncio
import random
import uuid
from collections.abc import Awaitable
from contextlib import suppress
from datetime import timedelta

from qkms.pki.development import Identity
from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_client import AsyncClient, QkmsError
from qkms_client.errors import SessionNotEstablished
from qkms_client.transport.failures.retry import Verdict, verdict
from qkms_client.types.secret import EstablishedSession

ALICE = Identity("service", "alice")
BOB = Identity("service", "bob")
TIMEOUT_S = 8.0
TTL = timedelta(hours=6)
"""Longer than any step of a clock."""


async def establish_session(cluster: Cluster, rng: random.Random, revision: int) -> None:
    """Has two services establish a session, and checks the invariant `sessions-agree`.

    `revision` is one at which the services have their permissions.
    """
    session_id = str(uuid.uuid4())
    closes = rng.random() < 0.7
    alice, bob = (
        cluster.connect(end, rng.sample(cluster.plan.machines, len(cluster.hosts)), revision=revision)
        for end in (ALICE, BOB)
    )

    async def finish(client: AsyncClient, call: Awaitable[EstablishedSession]) -> EstablishedSession | None:
        async with client:
            try:
                session = await call
            except QkmsError as error:
                ran_out = isinstance(error, SessionNotEstablished) and error.metadata.get("state") != "CLOSED"
                if verdict(error) is Verdict.REFUSED and not ran_out:
                    cluster.runtime.breach("sessions-agree", f"{client.principal} failed with {error}")
                return None
            if closes:
                with suppress(QkmsError):
                    await client.close_session(session_id, timeout=TIMEOUT_S)
            return session

    calls = (
        finish(alice, alice.open_session(BOB.uri, session=session_id, ttl=TTL, timeout=TIMEOUT_S)),
        finish(bob, bob.join_session(session_id, initiator=ALICE.uri, timeout=TIMEOUT_S)),
    )
    processes = (
        cluster.start_client_process(f"{session_id[:8]}-{n}", rng.choice(cluster.plan.machines)) for n in "ab"
    )
    one, other = await asyncio.gather(
        *(process.spawn(call) for process, call in zip(processes, calls, strict=True))
    )
    if one is not None and other is not None:
        cluster.runtime.reach("a session is established")
        if one.send_key() != other.receive_key() or not (one.authenticated and other.authenticated):
            cluster.runtime.breach("sessions-agree", f"the ends disagree: {one}, {other}")
        if one.grade.value != cluster.truth.roots[one.root_epoch].grade:
            cluster.runtime.breach("honest-grade", f"{one} has another grade than its root epoch")
