"""Recovery shares and backups against the eavesdropper, who has every backup and breaks public keys."""

import asyncio
import io

import pytest

from directed import simulated, wait_for_root
from qkms_chaos.simulation.cluster.configuration import PASSPHRASE
from qkms_chaos.simulation.cluster.sites import Sites

pytestmark = [pytest.mark.node, pytest.mark.slow]

WITNESS = Sites.parse("a:1 b:2 w:3!", "a-b")


def eavesdrop(steer, sites=WITNESS, **settings):
    """Returns the names of what the eavesdropper opens after a run that begins with the key `old`."""
    runtimes = []

    @simulated(sites=sites, **settings)
    async def case(sim):
        runtimes.append(sim.runtime)
        await sim.operator.create_key("old")
        await steer(sim)
        await asyncio.sleep(1)

    case()
    return {what.removeprefix("opens ") for _, who, what, _ in runtimes[0].timeline if who == "eavesdropper"}


async def rotate(sim):
    epoch = sim.truth.active_epoch
    await sim.operator.rotate_root()
    await wait_for_root(sim, epoch + 1)


async def save(sim, passphrase=None):
    file = io.BytesIO()
    await sim.operator.save_backup(file.write, passphrase=passphrase, argon2_memory_kib=8 * 1024)
    return file


@pytest.mark.xfail(strict=True, reason="recovery envelopes and backups are under ML-KEM and X25519 alone")
def test_shares_and_their_backups_expose_nothing():
    async def steer(sim):
        await sim.operator.init_recovery(3, 2)
        await rotate(sim)
        await save(sim)

    assert eavesdrop(steer) == set()


@pytest.mark.xfail(strict=True, reason="passphrase backups are under ML-KEM and X25519 alone")
def test_a_passphrase_backup_exposes_nothing():
    assert eavesdrop(lambda sim: save(sim, PASSPHRASE)) == set()


def test_the_eavesdropper_opens_the_keys_in_a_backup():
    assert eavesdrop(lambda sim: save(sim, PASSPHRASE)) == {"rootEpochs/1", "keys/old/versions/1"}
