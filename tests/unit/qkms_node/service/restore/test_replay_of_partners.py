"""A restore keeps a key shared that the audit log shows to be shared, and names the partners of what it loses."""

from ledger_models.partners import KEY, begin, offer
from ledgers.audit_replay import catch_up, save, texts
from ledgers.ledger_world import request
from qkms_node.ledger import commands as c


def test_the_report_names_the_partner_of_a_lost_key_or_version():
    world = begin()
    backup = save(world)
    for key_id in ("later", "local"):
        world.do(c.CreateKey(request(), key_id, "AES_256_GCM", 0, 0, {}, None))
    world.do(offer(world, "k1"))
    world.do(offer(world, "k2", key_id="later", partner="shop"))
    lost = "created, with all that it encrypted"
    assert texts(catch_up(backup, world)[1].lost) == {
        "keys/later": f"{lost}; tell shop to stop using it",
        "keys/local": lost,
        f"keys/{KEY}/versions/1": f"{lost}; tell bank to stop using it",
    }
