"""A restore ends the certificates and CAs of the lost nodes, and spares the services that they have renewed."""

from types import SimpleNamespace

import pytest

from ledgers.audit_replay import save
from ledgers.ledger_world import request
from ledgers.node_cas import NODE_2, OTHER, ROOT, STOLEN, certificate, form_cluster, give_ca, report
from qkms.pki.intermediates import Intermediate
from qkms_node.ledger import commands as c
from qkms_node.ledger.certificates import inventory
from qkms_node.ledger.certificates.matching import find_revocation, find_revoked_issuer
from qkms_node.ledger.certificates.records import Source
from qkms_node.ledger.members.cluster_version import SUPPORTED
from qkms_node.ledger.members.records import SettingsRecord
from qkms_node.service.restore.lost_nodes import LostNodes, NewCluster
from qkms_node.service.restore.replay.findings import Findings
from qkms_node.service.restore.successors import Deployment

NEW = "a" * 64
DRILL = "d" * 64
INIT_MS = 2**46
NODE_1 = "spiffe://example/node/node-1"


@pytest.fixture
def lost():
    world = form_cluster(SUPPORTED)
    give_ca(world, "node-2", STOLEN)
    report(world, certificate("first", "shop", ROOT, "shop"))
    return world


def restore(backup, *later, is_verified=True, is_recent=True, choice=None, in_use=(), root=ROOT):
    """Returns the question and the findings. The new cluster has only node-1, and its files know a drill's CA."""
    named = [Intermediate(each, "node-1", 1, 2**47) for each in (DRILL, NEW) if root == ROOT]
    cas = SimpleNamespace(intermediates=named, cluster=[SimpleNamespace(key_hash=root)])
    deployment = Deployment({"node-1": None}, {"node-1": SettingsRecord("", (), "", ca_key=NEW)}, None)
    own = certificate("new", NODE_1, root, first_issue_ms=INIT_MS + 1)
    new = NewCluster(deployment, cas, [own, *in_use], INIT_MS, INIT_MS + 2)
    nodes = LostNodes()
    nodes.note(backup, is_verified=True)
    for state in later:
        nodes.note(state, is_verified=is_verified)
    findings = Findings()
    nodes.revoke_certificates(backup, new, findings)
    question = nodes.revoke_cas(backup, new, findings, is_recent=is_recent, choice=choice)
    assert find_revocation(backup, own) is None
    return question, findings


def renew(world, old, name, family):
    renewed = certificate(name, old.principal, OTHER, family)
    report(world, renewed, Source.RENEWED, renews=old.fingerprint)
    return renewed


def test_every_ca_but_the_new_nodes_ends(lost):
    backup = save(lost)
    give_ca(lost, "node-2", OTHER)
    question, findings = restore(backup, lost.state)
    assert (question, findings.unapplied) == ("", [])
    assert [each for each in (STOLEN, OTHER, DRILL, NEW, ROOT) if not find_revoked_issuer(backup, [each])] == [
        NEW,
        ROOT,
    ]


def test_every_lost_node_ends_whether_or_not_a_new_one_has_its_id(lost):
    backup = save(lost)
    lost.do(c.AddMember(request(), "node-3", "a:1", "a:2", "node-3"))
    restore(backup, lost.state)
    for principal in (NODE_1, NODE_2, "spiffe://example/node/node-3"):
        assert find_revocation(backup, certificate("lost", principal, ROOT, first_issue_ms=INIT_MS - 1))
    assert not find_revocation(backup, certificate("joins", NODE_2, ROOT, first_issue_ms=INIT_MS))


@pytest.mark.parametrize("is_verified", [True, False])
def test_later_renewals_are_spared_unless_they_descend_from_a_forgery(lost, is_verified):
    backup = save(lost)
    lost.do(c.AdvanceTime(), 1_000)
    give_ca(lost, "node-2", OTHER)
    report(lost, late := certificate("late", "billing", ROOT))
    report(lost, forged := certificate("forged", "operator", STOLEN))
    honest = [
        renew(lost, certificate("first", "shop", ROOT, "shop"), "second", "shop"),
        renew(lost, late, "b", "late"),
    ]
    laundered = renew(lost, forged, "laundered", "forged")
    restore(backup, lost.state, is_verified=is_verified)
    assert [find_revocation(backup, each) is None for each in honest] == [is_verified] * 2
    assert find_revocation(backup, forged)
    assert find_revocation(backup, laundered)


@pytest.mark.parametrize("choice", [None, True, False])
@pytest.mark.parametrize(
    "doubt", ["may lack the certificates", "inventory of certificates is full", "has a certificate"]
)
def test_the_operator_chooses_if_a_revocation_may_lock_somebody_out(lost, monkeypatch, doubt, choice):
    backup = save(lost)
    if "full" in doubt:
        monkeypatch.setattr(inventory, "MAX_CERTIFICATES", 1)
    in_use = [certificate("caller", "operator")] if "has a" in doubt else []
    question, findings = restore(backup, is_recent="lack" not in doubt, choice=choice, in_use=in_use)
    assert (doubt in question) == (choice is None)
    assert (find_revoked_issuer(backup, [STOLEN]) is not None) == bool(choice)
    assert any(f"--issuer {STOLEN} --keep-known" in each.text for each in findings.unapplied) == (not choice)


def test_a_drill_under_another_root_is_not_asked(lost):
    question, _ = restore(save(lost), is_recent=False, root="9" * 64)
    assert question == ""


def test_an_empty_inventory_does_not_prove_that_nobody_is_locked_out(lost):
    backup = save(lost)
    backup.certificates.become({})
    question, _ = restore(backup, is_recent=False, root="b" * 64)
    assert "may lock somebody out" in question
