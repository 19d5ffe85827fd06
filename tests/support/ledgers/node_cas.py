"""A ledger with two members, their CAs, and certificates that those have signed."""

import hashlib

from ledgers.ledger_world import request, seeded
from qkms.serials import build_serial, format_serial
from qkms_node.ledger import commands as c
from qkms_node.ledger.certificates.records import CertificateId, Selector, Source
from qkms_node.ledger.members.cluster_version import (
    RECOVERY,
)
from qkms_node.ledger.members.records import MemberRecord, MemberRole, SettingsRecord

ROOT = "0" * 64
STOLEN = "1" * 64
OTHER = "2" * 64
NODE_2 = "spiffe://example/node/node-2"


def certificate(name, principal="alice", issuer=STOLEN, family="", first_issue_ms=1):
    lineage = hashlib.sha256((family or name).encode()).digest()
    digest = hashlib.sha256(name.encode())
    serial = format_serial(build_serial(lineage[:6], first_issue_ms, digest.digest()[:5]))
    return CertificateId(digest.hexdigest(), serial, principal, first_issue_ms, (issuer, ROOT))


def report(world, one, source=Source.FIRST_USE, lifetime_ms=10**6, **fields):
    reported = c.ReportedCertificate(one, world.time_ms + lifetime_ms, source, **fields)
    return world.do(c.RecordCertificates("node-1", (reported,)))


def revoke(world, **selector):
    return world.do(c.RevokeCertificates(request(), Selector(**selector)))


def form_cluster(version=RECOVERY):
    world = seeded()
    world.do(c.BootstrapMembers(tuple(MemberRecord(n, n, n, n, MemberRole.VOTER) for n in ("node-1", "node-2"))))
    world.do(c.RaiseVersion(version))
    return world


def give_ca(world, node_id, ca_key):
    world.do(c.ReportSettings(node_id, SettingsRecord("", ("signing",), "keyfile", ca_key=ca_key)))
