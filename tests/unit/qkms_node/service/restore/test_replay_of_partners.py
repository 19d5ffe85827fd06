"""A restore keeps a key shared that the audit log shows to be shared, and names the partners of what it loses."""

import pytest

from ledger_models.partners import KEY, begin, offer
from ledgers.audit_replay import catch_up, save, texts
from ledgers.ledger_world import NODES, request
from one_node.local_node import config
from qkms.audit import Head
from qkms.pki.development import DevelopmentPki, Identity
from qkms.v1 import cluster_pb2 as pb
from qkms_node.errors import QkmsError
from qkms_node.ledger import commands as c
from qkms_node.ledger.members.cluster_version import RELEASE_0_4
from qkms_node.ledger.sites.topology import read_topology
from qkms_node.service.restore.draft import Draft
from qkms_node.service.restore.plan import Target, plan_restore
from qkms_node.service.restore.replay.records import Tail
from qkms_node.service.restore.replay.run import is_relevant
from qkms_node.service.restore.successors import Deployment


def test_a_cluster_of_an_earlier_version_refuses_it(tmp_path):
    world = begin()
    backup = save(world)
    number = world.do(offer(world, "k1")).version.version
    world.witness(number, *NODES, key_id=KEY)
    world.validate(number, KEY)
    world.activate(number, 0, KEY)
    tail = Tail(Head(backup.audit_length, backup.audit_head), is_relevant)
    tail.extend(world.state.audit)
    settings = config(tmp_path, DevelopmentPki(tmp_path).issue(Identity("node", "node-1")), ())
    target = Target(
        settings,
        "operator",
        world.time_ms,
        RELEASE_0_4,
        "",
        100,
        (),
        ("node-1",),
        Deployment({}, {}, read_topology(backup)),
    )
    with pytest.raises(QkmsError, match=r"shared with a partner.*upgrade every member"):
        plan_restore(
            Draft(backup, tail, pb.RestoreOptions(has_audit=True), target.now_ms),
            pb.BackupHeader(),
            target,
            0,
            b"",
        )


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
