"""Imported material against the eavesdropper: its dictionary, and roots without QKD."""

import asyncio
from dataclasses import replace

import pytest

from protocols.vault_backups import encode, make_content, text
from qkms_chaos.simulation.cluster.checks import eavesdropper
from qkms_chaos.simulation.cluster.checks.dictionary import DICTIONARY
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_client import Grade, RootPolicy, errors
from qkms_node.ledger.commands import ImportKey, ImportVersion
from qkms_node.service.keys import version_factory
from qkms_node.service.keys.salting import Salter
from simulations.directed import list_followers, simulated, wait_for_root
from simulations.outages import wait_for_rest

pytestmark = [pytest.mark.node, pytest.mark.slow]

TWO_SITES = Sites.parse("a:1,2 b:3", "a-b")


async def bring(sim, name):
    """Imports a word of the dictionary as version 2 of a key, and as version 1 of a key from Vault."""
    await sim.operator.create_key(name)
    await sim.operator.import_version(name, DICTIONARY[0])
    content = make_content(1)
    content["policy"]["keys"]["1"]["key"] = text(DICTIONARY[1])
    await sim.operator.import_vault_backup(f"{name}-vault", encode(content))


async def read_imports(sim, name):
    found = [each for key in (name, f"{name}-vault") for each in await sim.operator.list_versions(key)]
    [same] = {(each.root_epoch, each.protection_grade) for each in found if each.grade is Grade.IMPORTED}
    return same


async def change_root(sim, policy):
    epoch = sim.truth.active_epoch
    known = await sim.operator.get_topology()
    wanted = replace(known.declared, root_policy=RootPolicy[policy.upper()])
    await sim.operator.set_topology(wanted, expected_revision=known.revision)
    if policy == "pqc_only":
        await sim.operator.rotate_root()
    await wait_for_root(sim, epoch + 1)
    await asyncio.sleep(15)


@simulated(sites=Sites.parse("a:1 b:3 w:2!", "a-b"))
async def test_an_import_keeps_its_root_when_the_other_site_is_removed(sim):
    await sim.operator.init_recovery(3, 2)  # its envelope of a root without QKD opens for the eavesdropper
    await bring(sim, "db")
    async with sim.lose_site("b"):
        await sim.retry(lambda: sim.operator.remove_member("node-3"))
        await change_root(sim, "prefer_qkd")
        assert sim.truth.roots[2].grade.name == "PQC"
        assert await read_imports(sim, "db") == (1, Grade.QKD_PQC)


@simulated(sites=TWO_SITES)
async def test_a_refused_import_enters_no_journal(sim):
    kms = sim.operator
    await bring(sim, "db")
    await kms.create_key("graded", required_grade=Grade.QKD_PQC)
    logged = []
    sim.truth.listeners.append(lambda command, *_: logged.append(type(command)))
    with pytest.raises(errors.GradeTooLow, match="import into a key that requires no grade"):
        await kms.import_version("graded", DICTIONARY[0])
    with pytest.raises(errors.RotationPending):
        await kms.import_version("db", DICTIONARY[1])
    with pytest.raises(errors.KeyExists):
        await kms.import_vault_backup("db-vault", encode(make_content(1)))
    assert not {ImportKey, ImportVersion} & set(logged)
    await bring(sim, "other")
    assert {ImportKey, ImportVersion} <= set(logged)


@simulated(sites=TWO_SITES)
async def test_versions_move_only_to_roots_that_are_as_strong(sim):
    await bring(sim, "early")
    await change_root(sim, "pqc_only")
    await bring(sim, "late")
    await change_root(sim, "require_qkd")
    assert await read_imports(sim, "early") == (3, Grade.QKD_PQC)
    assert await read_imports(sim, "late") == (3, Grade.PQC)
    await change_root(sim, "pqc_only")
    assert {version.epoch for version in sim.truth.latest.versions.values()} == {3}


@pytest.fixture
def upgrade(monkeypatch):
    """Stores imports without a salt, as release 0.4.0 did, until the returned function is called."""
    monkeypatch.setattr(eavesdropper, "confirm_guess", lambda *_: "")  # it has seen the unsalted check values
    with monkeypatch.context() as patch:
        patch.setattr(version_factory, "choose_salt", lambda _state, _roots, material, *_: material.salt)
        patch.setattr(Salter, "step", lambda _: asyncio.sleep(0))
        yield patch.undo


@simulated(sites=TWO_SITES)
async def test_an_earlier_import_is_salted_under_its_own_root(sim, upgrade):
    await bring(sim, "db")
    await change_root(sim, "pqc_only")
    assert sim.truth.latest.versions["db", 2].confirms_guesses
    upgrade()
    assert await sim.wait_until(lambda: not any(v.confirms_guesses for v in sim.truth.latest.versions.values()))
    assert await read_imports(sim, "db") == (1, Grade.QKD_PQC)
    await change_root(sim, "require_qkd")
    assert await read_imports(sim, "db") == (3, Grade.QKD_PQC)


@pytest.mark.parametrize("restarts", [False, True])
@simulated(policy="pqc_only")
async def test_a_new_disk_gets_no_unsalted_check_value(sim, upgrade, restarts):
    await sim.operator.create_key("db")
    await sim.operator.import_version("db", DICTIONARY[0])
    unsalted = sim.truth.latest.versions["db", 2].check_value

    def is_on_disk(host):
        return any(unsalted in data or unsalted.hex().encode() in data for data in host.disk.image().values())

    assert is_on_disk(sim.leader)
    upgrade()
    assert await sim.wait_until(lambda: not sim.truth.latest.versions["db", 2].confirms_guesses)
    await asyncio.sleep(2)
    for host in sim.members if restarts else ():
        host.kill()
    await wait_for_rest(sim)
    rebuilt = sim.hosts[list_followers(sim)[0]]
    rebuilt.replace_disk()
    await wait_for_root(sim)
    assert not is_on_disk(rebuilt)
