"""SaltVersions against the rewraps, imports and destructions that may overtake it."""

import pytest

from ledger_models.salts import KEY, SaltsInAnyOrder, imported, importing, salting
from ledgers.ledger_machine import run
from ledgers.ledger_world import request
from qkms_node.keys.origin import Format, Origin
from qkms_node.ledger import commands as c
from qkms_node.ledger.keys.copies import digest_salts
from qkms_node.ledger.members.cluster_version import RELEASE_0_5, required_version


@pytest.mark.slow
def test_salts_in_any_order():
    run(SaltsInAnyOrder, 10)
    assert all(SaltsInAnyOrder.reached[c.SaltVersions, accepted] for accepted in (False, True))


def test_one_stale_item_holds_back_its_copies():
    world = imported()
    first, second = (salting(world.state.versions[KEY, number]) for number in (1, 2))
    assert world.do(second).changed
    assert world.do(c.SaltVersions(first.versions + second.versions, ())).code == "PROPOSAL_STALE"
    assert world.state.versions[KEY, 1].confirms_guesses


def test_import_is_stale_if_a_copy_was_salted_meanwhile():
    world = imported()
    command = importing(salts_seen=digest_salts(world.state, KEY, (1, 2)))
    assert required_version(command) == RELEASE_0_5
    world.do(salting(world.state.versions[KEY, 1]))
    assert world.do(command).code == "PROPOSAL_STALE"


def test_destroyed_version_keeps_no_hmac_key():
    world = imported()
    world.do(c.DestroyVersion(request(), KEY, 1, 0))
    world.do(c.AdvanceTime())
    assert world.state.versions[KEY, 1].origin == Origin(Format.VAULT)
