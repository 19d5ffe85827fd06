"""What a restore merges with the cluster's own records, from cluster version 8 on."""

import pytest
from msgspec import UNSET

from ledgers.ledger_restore import restore
from ledgers.ledger_world import HOUR_MS, request, seeded
from qkms_node.ledger import commands as c
from qkms_node.ledger.certificates.matching import find_revocation
from qkms_node.ledger.certificates.records import CertificateId, Selector, Source
from qkms_node.ledger.members.records import MemberRecord, MemberRole
from qkms_node.ledger.store.queues import BLOCK, in_memory
from qkms_node.ledger.store.snapshot import restore as decode
from qkms_node.ledger.store.snapshot import snapshot

ISSUER = "ab" * 32
SHOP = CertificateId("f1", "0A", "shop", 5, (ISSUER,))


def begin(version, name):
    world = seeded()
    world.do(c.RaiseVersion(version))
    world.do(c.CreateToken(request(), name, "vault", HOUR_MS))
    return world


@pytest.mark.parametrize(("version", "tokens"), [(7, {"own"}), (8, {"own", "saved"})])
def test_tokens_come_back(version, tokens):
    source, target = begin(7, "saved"), begin(version, "own")
    restore(source, target, target.time_ms if version == 8 else UNSET)
    assert set(target.state.tokens) == tokens
    target.do(c.AdvanceTime(), 2 * HOUR_MS)
    assert not target.state.tokens


def test_revocations_of_both_stay_and_known_certificates_stay_known():
    source, target = begin(8, "saved"), begin(8, "own")
    target.time_ms += 1_000
    for world, banned, before_ms in ((source, "old thief", 50), (target, "new thief", 10)):
        world.do(c.RecordCertificates("node-1", (c.ReportedCertificate(SHOP, 9 * HOUR_MS, Source.FIRST_USE),)))
        for principal in (banned, "both"):
            world.do(c.RevokeCertificates(request(), Selector(principal=principal, issued_before_ms=before_ms)))
    source.do(c.RevokeCertificates(request(), Selector(issuer=ISSUER, keep_known_before_ms=source.time_ms)))
    restore(source, target, target.time_ms)
    for principal, issued_ms in (("old thief", 5), ("new thief", 5), ("both", 20)):
        assert find_revocation(target.state, CertificateId("f2", "0B", principal, issued_ms, ()))
    assert not find_revocation(target.state, SHOP)
    assert find_revocation(target.state, CertificateId("f3", "0C", "shop", 5, (ISSUER,)))


@pytest.mark.parametrize("keeps_its_files", [False, True])
def test_lost_node_cannot_pass_for_the_new_one_with_its_id(keeps_its_files):
    source = begin(8, "saved")
    target = begin(8, "own")
    principal = "spiffe://example/node/node-1"
    lost = CertificateId("f1", "0A", principal, 5, (ISSUER,))
    new = lost if keeps_its_files else CertificateId("f2", "0B", principal, 6, (ISSUER,))
    for world, own in ((source, lost), (target, new)):
        world.do(c.BootstrapMembers((MemberRecord("node-1", "a", "b", "c", MemberRole.VOTER),)))
        reported = c.ReportedCertificate(own, world.time_ms + HOUR_MS, Source.FIRST_USE, is_own=True)
        world.do(c.RecordCertificates("node-1", (reported,)))
    restore(source, target, target.time_ms)
    assert not find_revocation(target.state, new)
    assert keeps_its_files or find_revocation(target.state, lost)


@pytest.mark.parametrize(("version", "code"), [(15, ""), (16, "CLUSTER_NOT_EMPTY")])
def test_no_restore_follows_one_without_keys_whose_tokens_it_would_keep(version, code):
    target = begin(version, "own")
    restore(begin(8, "planted"), target, target.time_ms)
    assert target.do(c.RestorePart("second", 0, (), {})).code == code


def test_the_requests_of_a_backup_are_decoded_into_the_store_of_the_cluster():
    """In a node, that store is on disk. It gets each block twice: for the decoded backup, and for the ledger."""
    source, target = begin(8, "saved"), begin(8, "own")
    for number in range(BLOCK):
        source.create(f"key-{number}")
    blocks = []
    target.state = decode(snapshot(target.state), lambda block: blocks.append(block) or in_memory(block))
    restore(source, target, target.time_ms)
    assert len(blocks) == 2
