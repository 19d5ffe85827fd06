"""Holds up the first attempt of a change, and removes the change's obstacle as soon as a retry has been refused.

Random faults hardly ever do that. It takes a client that reaches both sides of a cut, an attempt that outlives its
caller, and a refusal whose reason is gone when the cut heals.
"""

import asyncio
from contextlib import ExitStack, suppress
from functools import partial
from uuid import uuid4

from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.configuration import OPERATOR
from qkms_chaos.simulation.cluster.episodes.clients import SETTLE_S
from qkms_chaos.simulation.cluster.episodes.context import EpisodeContext
from qkms_chaos.simulation.cluster.episodes.minority import is_whole
from qkms_client import QkmsError
from qkms_client.errors import OutcomeUnknown

PLACES = ("log", "forward", "request")
"""Where the first attempt waits: in a cut-off leader's log, on its way to the leader, or on its way to a node."""
CHANGES = ("rotate", "destroy", "update")
"""A node forwards only an update at once. For the others it first waits for the quorum."""
ATTEMPT_S = 0.3
AFTERMATH_S = 3.0
_CLIENT = "late-client"


async def outlive_refusal(episode: EpisodeContext) -> None:
    """Plays `delay_change` in a sound cluster. It needs a phase to itself."""
    if await episode.cluster.wait_until(partial(is_whole, episode), SETTLE_S):
        with suppress(QkmsError):
            await delay_change(episode.cluster, episode.rng.choice(PLACES), episode.rng.choice(CHANGES))


async def delay_change(cluster: Cluster, place: str, change: str) -> QkmsError | None:
    """Checks the invariant `one-effect`, and returns the error with which the change has ended.

    Raises QkmsError if the obstacle cannot be set up or removed.
    """
    key = f"late-{uuid4().hex[:8]}"
    await cluster.operator.create_key(key)
    staged = await cluster.operator.stage_version(key) if change == "rotate" else None
    leader = cluster.leader
    followers = [host.name for host in cluster.holders if host is not leader]
    if leader is None or not followers:
        return None
    nodes = [followers[0], leader.name] if place == "forward" else [leader.name, *followers]
    request = str(uuid4())

    async def call() -> QkmsError | None:
        async with (
            cluster.connect(OPERATOR, nodes, attempt_timeout_s=ATTEMPT_S) as client,
            cluster.connect(OPERATOR, nodes[1:]) as colleague,
        ):
            with ExitStack() as cut:
                if place == "request":
                    cut.enter_context(cluster.transport.hold_requests(_CLIENT, nodes[0]))
                elif place == "forward":
                    cut.enter_context(cluster.block([(nodes[0], leader.name)]))
                else:
                    cut.enter_context(cluster.isolate(leader.name))
                try:
                    if staged:
                        await client.rotate_key(key, expected_primary_version=1, request_id=request)
                    elif change == "destroy":
                        await client.destroy_version(key, 1, request_id=request)
                    else:
                        await client.update_key(key, min_encrypt_version=2, request_id=request)
                except QkmsError as error:
                    await (colleague.abort_version(staged) if staged else colleague.rotate_key(key))
                    return error
        return None

    error = await cluster.start_client_process(_CLIENT).spawn(call())
    await asyncio.sleep(AFTERMATH_S)
    if error is not None and request in cluster.truth.effects:
        cluster.runtime.reach("an attempt commits after its retry was refused")
        if not isinstance(error, OutcomeUnknown):
            cluster.runtime.breach("one-effect", f"{request} took effect, but ended with {error}")
    return error
