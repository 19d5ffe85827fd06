"""A witness may report about itself, and write nothing else."""

from uuid import uuid4

import pytest
from msgspec.structs import replace

from qkms.audit import AuditPublicKey
from qkms_node.ledger import commands as c
from qkms_node.ledger.access.records import AnchorRecord
from qkms_node.ledger.apply import apply
from qkms_node.ledger.certificates.records import CertificateId, Source
from qkms_node.ledger.history.records import HistoryCause
from qkms_node.ledger.members.cluster_version import SUPPORTED
from qkms_node.ledger.members.records import MemberRecord, MemberRole, SettingsRecord
from qkms_node.ledger.sites.records import AttachmentRecord, RootPolicy
from qkms_node.ledger.state import State
from qkms_node.service.audit.anchoring import make_own_request
from qkms_node.service.cluster.witness_reports import is_own_report

ME = "spiffe://test/node/w"
OTHER = "spiffe://test/node/a"
SETTINGS = c.ReportSettings("w", SettingsRecord('[log]\nlevel = "info"', (), "keyfile"))
ATTACHMENT = AttachmentRecord("w", RootPolicy.PREFER_QKD)
KEY = c.RegisterAuditKey("w", AuditPublicKey(bytes(32), bytes(1952)).key_id, bytes(32), bytes(1952))
ANCHOR = c.AnchorAudit(make_own_request(ME, str(uuid4())), AnchorRecord("w", KEY.audit_key_id, 1, b"", b"", b""))
OWN = CertificateId("a" * 64, "0A", ME, 1, ("c" * 64,))
OTHERS = replace(OWN, fingerprint="b" * 64, principal=OTHER)


def report(certificate, node="w", **fields):
    reported = c.ReportedCertificate(certificate, 10**12, Source.FIRST_USE, is_own=True)
    return c.RecordCertificates(node, (replace(reported, **fields),))


@pytest.fixture
def state():
    state = State()
    members = tuple(MemberRecord(node, f"{node}:1", f"{node}:2", node, MemberRole.VOTER) for node in "aw")
    for command in (c.BootstrapMembers(members), c.RaiseVersion(SUPPORTED), report(OTHERS, "a")):
        assert not apply(state, command, 1).code
    return state


def test_its_own_reports_are_accepted_until_it_is_removed(state):
    reports = SETTINGS, c.ReportAttachment(ATTACHMENT), KEY, ANCHOR, report(OWN)
    for command in reports:
        assert is_own_report(state, "test", "w", c.encode_command(command)), command
        assert not apply(state, command, 2).code
    del state.members["w"]
    assert not any(is_own_report(state, "test", "w", c.encode_command(command)) for command in reports)


REFUSED = {
    "another kind": c.RemoveMember(ANCHOR.request, "a"),
    "a history": c.StartHistory(ANCHOR.request, "w", HistoryCause.LOSS_ACCEPTED, 1),
    "the time": c.AdvanceTime(),
    "another's settings": replace(SETTINGS, node_id="a"),
    "unreadable settings": c.ReportSettings("w", SettingsRecord("[", (), "")),
    "huge settings": c.ReportSettings("w", SettingsRecord("#" * 70_000, (), "")),
    "another's attachment": c.ReportAttachment(replace(ATTACHMENT, node_id="a")),
    "a KME": c.ReportAttachment(replace(ATTACHMENT, kmes=("kme",))),
    "a KME's identity": c.ReportAttachment(replace(ATTACHMENT, identities={"at": ("id",)})),
    "a link": c.ReportAttachment(replace(ATTACHMENT, links={"a": "kme"})),
    "another's audit key": replace(KEY, node_id="a"),
    "the id of another audit key": replace(KEY, audit_key_id="0" * 32),
    "another's anchor": replace(ANCHOR, anchor=replace(ANCHOR.anchor, node_id="a")),
    "another's name": replace(ANCHOR, request=make_own_request(OTHER, str(uuid4()))),
    "another's fingerprint": replace(ANCHOR, request=replace(ANCHOR.request, fingerprint=bytes(32))),
    "a request id that is no UUID": replace(ANCHOR, request=make_own_request(ME, "nightly-rotation")),
    "another's certificate": report(replace(OWN, principal=OTHER)),
    "another's record": report(replace(OTHERS, principal=ME)),
    "another's lineage": report(OWN, renews=OTHERS.fingerprint),
    "its certificate for another": report(OWN, "a"),
    "the use of a certificate": c.RecordCertificates("w", (), ((OTHERS.fingerprint, 1),)),
    "a certificate that it has met": report(OWN, is_own=False),
    "a platform identity": report(replace(OWN, platform="issuers/x")),
    "no serial number": report(replace(OWN, serial="?")),
    "no issuer": report(replace(OWN, issuers=())),
    "no date": report(OWN, expire_ms=2**63),
}


@pytest.mark.parametrize("name", REFUSED)
def test_anything_else_is_refused(state, name):
    assert not is_own_report(state, "test", "w", c.encode_command(REFUSED[name]))


def test_bytes_that_are_no_command_are_refused(state):
    whole = c.encode_command(ANCHOR)
    assert not any(is_own_report(state, "test", "w", whole[:size]) for size in range(len(whole)))
