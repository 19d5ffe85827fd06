"""A restore replays a revocation by issuer and serial, in a form that every member can apply."""

from ledgers.audit_replay import begin, save
from ledgers.ledger_world import request
from one_node.local_node import config
from qkms.audit import Head
from qkms.pki.development import DevelopmentPki, Identity
from qkms.v1 import cluster_pb2 as pb
from qkms_node.access.ca_files import KnownCas
from qkms_node.ledger import commands as c
from qkms_node.ledger.certificates.matching import find_revocation
from qkms_node.ledger.certificates.records import CertificateId, Selector
from qkms_node.ledger.members.cluster_version import RELEASE_0_3, SERVICES, required_version
from qkms_node.ledger.sites.topology import read_topology
from qkms_node.service.restore.draft import Draft
from qkms_node.service.restore.plan import Target, plan_restore
from qkms_node.service.restore.replay.records import Tail
from qkms_node.service.restore.replay.run import is_relevant
from qkms_node.service.restore.successors import Deployment

NAMED, TWIN = (CertificateId(ca * 64, "01", "external:kmip/array", 1, (ca * 64,)) for ca in "12")


def test_revocation_by_issuer_and_serial_is_replayed(tmp_path):
    world = begin(SERVICES)
    backup = save(world)
    world.do(c.RaiseVersion(RELEASE_0_3))
    command = c.RevokeCertificates(request(), Selector(serial="01", issuer=NAMED.issuers[0]))
    assert required_version(command) == RELEASE_0_3
    world.do(command)
    tail = Tail(Head(backup.audit_length, backup.audit_head), is_relevant)
    tail.extend(world.state.audit)
    settings = config(tmp_path, DevelopmentPki(tmp_path).issue(Identity("node", "node-1")), ())
    target = Target(
        settings,
        "operator",
        world.time_ms,
        RELEASE_0_3,
        "",
        100,
        (),
        ("node-1",),
        Deployment({}, {}, read_topology(backup)),
        KnownCas(),
    )
    plan_restore(
        Draft(backup, tail, pb.RestoreOptions(has_audit=True), target.now_ms), pb.BackupHeader(), target, 0, b""
    )
    assert find_revocation(backup, NAMED)
    assert find_revocation(backup, TWIN) is None
    assert all(
        required_version(c.RevokeCertificates(request(), each.selector)) <= RELEASE_0_3
        for each in backup.revocations.values()
    )
