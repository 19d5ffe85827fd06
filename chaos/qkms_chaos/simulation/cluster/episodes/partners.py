"""A partner without qkms sends tickets while other episodes go on. Checks the invariant `partner-keys-agree`."""

import asyncio
import hmac
from contextlib import suppress

from msgspec.structs import replace

from qkms_chaos.simulation.cluster.episodes.context import EpisodeContext
from qkms_chaos.simulation.cluster.plan import Plan
from qkms_chaos.simulation.cluster.qkd.plan import PARTNER, SHARED_KEY, build_partner_section
from qkms_client.errors import QkmsError
from qkms_node.config.node import Config
from qkms_node.keys.hierarchy.ticket import write_ticket
from qkms_node.keys.secret import VersionSecret

ALGORITHM = "HMAC_SHA256"
CALL_S = 5.0


def name_partner(plan: Plan, config: Config) -> Config:
    """Gives the first node that is no witness the link to the partner."""
    home = next(name for name in plan.machines if name not in plan.topology.witnesses)
    return replace(config, partners=(build_partner_section(plan.qkd),)) if config.node.id == home else config


async def share_key(episode: EpisodeContext) -> None:
    """Stages each ticket twice at once, and compares a MAC with the partner's. Refusals are accepted."""
    cluster = episode.cluster
    operator = cluster.operator
    assert cluster.qkd is not None
    link = await cluster.qkd.start_partner()
    await episode.run.workload.is_ready.wait()
    with suppress(QkmsError):
        await operator.create_key(SHARED_KEY, algorithm=ALGORITHM, skip_initial_version=True, timeout=CALL_S)

    async def stage(ticket: str) -> bool:
        with suppress(QkmsError):
            done = await operator.stage_partner_version(SHARED_KEY, PARTNER, ticket=ticket, timeout=CALL_S)
            return not done.already_staged
        return False

    for number in (1, 2):
        [key] = await link.draw(1, 256)
        ticket = write_ticket(VersionSecret(key.key), SHARED_KEY, ALGORITHM, number, key.key_id)
        await asyncio.sleep(episode.rng.uniform(0, episode.seconds / 2))
        if all(await asyncio.gather(stage(ticket), stage(ticket))):
            cluster.runtime.breach("partner-keys-agree", f"the ticket for version {number} took effect twice")
        with suppress(QkmsError):
            await operator.validate_version(SHARED_KEY, number, ticket=ticket, timeout=CALL_S)
            await operator.activate_version(SHARED_KEY, number, immediately=True, timeout=CALL_S)
            ours = await operator.mac(SHARED_KEY, b"hello", timeout=CALL_S)
            if ours.mac != hmac.digest(key.key, b"hello", "sha256"):
                cluster.runtime.breach("partner-keys-agree", f"version {number} is not the partner's key")
            cluster.runtime.reach("a partner's version is used")
