"""A revocation lists every record through which its subject may keep access, and none of others."""

import pytest
from msgspec.structs import replace

from ledgers.ledger_world import HOUR_MS, request, seeded
from qkms_node.ledger import commands as c
from qkms_node.ledger.certificates.records import CertificateId, CertificateRecord, Selector, Source
from qkms_node.ledger.issuers.records import IssuerSettings
from qkms_node.ledger.members.cluster_version import SUPPORTED
from qkms_node.ledger.members.records import JoinTokenRecord
from qkms_node.ledger.store.snapshot import TABLES
from qkms_node.service.certificates.impact import assess
from qkms_node.service.certificates.leftovers import ACCESS
from qkms_node.service.certificates.resolution import Resolution

SETTINGS = IssuerSettings("https://issuer.example", "qkms", {"sub": ("a",)}, "service/a", HOUR_MS)
STOLEN = Selector(serial="0A", principal="thief")


def by(principal):
    return request(principal=principal)


def list_leftovers(world, selector=STOLEN, is_admin=True):
    return assess(world.state, Resolution([selector], True), None, (), lambda *_: is_admin).leftovers


@pytest.fixture
def world():
    """The principal has changed `policies/earlier` before the certificate was issued that is now stolen."""
    world = seeded()
    world.do(c.RaiseVersion(SUPPORTED))
    world.do(c.CreatePolicy(by("thief"), "earlier", "", ()))
    world.do(c.CreatePolicy(by("honest"), "widened", "", ()))
    world.do(c.AdvanceTime(), HOUR_MS)
    stolen = CertificateId("f", "0A", "thief", world.time_ms, ("ca",))
    world.state.certificates["f"] = CertificateRecord(stolen, 2**50, Source.FIRST_USE, "node-1", 0, ("ca",))
    for command in (
        c.CreateIssuer(by("thief"), "backdoor", SETTINGS),
        c.CreateIssuer(by("honest"), "ci", SETTINGS),
        c.UpdatePolicy(by("thief"), "widened", 0, "", ()),
        c.UpdatePolicy(by("honest"), "widened", 0, "described", ()),
        c.CreateRole(by("thief"), "accomplice", "", ("*",), ("widened",)),
        c.CreateRole(by("thief"), "replaced", "", ("*",), ("widened",)),
        c.DeleteRole(by("honest"), "replaced", 0),
        c.CreateRole(by("honest"), "replaced", "", ("a",), ("widened",)),
        c.SetRecovery(by("thief"), "set-1", "", 2, 3, b"mlkem", b"x25519"),
    ):
        assert world.do(command).changed
    return world


def test_every_table_declares_how_it_gives_access():
    assert ACCESS.keys() == TABLES.keys(), "declare it in service/certificates/leftovers.py"


@pytest.mark.parametrize("is_admin", [True, False])
def test_changes_are_attributed_by_the_audit_records(world, is_admin):
    expected = ["recovery/set-1", "issuers/backdoor", "roles/accomplice", "policies/widened"]
    assert list_leftovers(world, is_admin=is_admin) == expected


def test_beyond_the_audit_records_all_changes_count_for_whoever_may_make_them(world, monkeypatch):
    monkeypatch.setattr("qkms_node.ledger.access.audit.AUDIT_HISTORY", 1)
    world.do(c.CreatePolicy(by("honest"), "recent", "", ()))
    assert list_leftovers(world) == [
        *("recovery/set-1", "issuers/backdoor", "issuers/ci"),
        *("roles/accomplice", "roles/replaced", "policies/widened"),
    ]
    assert list_leftovers(world, is_admin=False) == []


def test_a_principal_may_have_older_certificates_than_the_known_ones(world):
    assert "policies/earlier" in list_leftovers(world, Selector(principal="thief", issued_before_ms=2**40))


def test_join_tokens_of_others_are_listed_only_for_a_stolen_ca(world):
    for name, more in {"own": {"invited_by": "thief"}, "other": {"invited_by": "honest"}, "old": {}}.items():
        world.state.join_tokens[name] = JoinTokenRecord(name, b"", 2**50, b"used", **more)
    assert list_leftovers(world)[:3] == ["joinTokens/old", "joinTokens/own", "recovery/set-1"]
    assert "joinTokens/other" in list_leftovers(world, Selector(issuer="ca"))


def test_what_others_have_given_to_the_principal_is_listed(world):
    world.create()
    before = set(list_leftovers(world))
    own = CertificateId("g", "0B", "thief", world.time_ms, ("ca",))
    for command in (
        c.CreateToken(by("honest"), "held", "thief", HOUR_MS),
        c.CreateToken(by("honest"), "foreign", "other", HOUR_MS),
        c.CreateToken(by("thief"), "valid-login", "thief", HOUR_MS, certificate=own),
        c.CreateGrant(by("honest"), "held", "thief", ("keys.get",), ("payments",), (), HOUR_MS),
        c.CreateGrant(by("honest"), "foreign", "other", ("keys.get",), ("payments",), (), HOUR_MS),
        c.CreateIssuer(by("honest"), "again", replace(SETTINGS, principal="th{sub}")),
    ):
        assert world.do(command).changed
    assert set(list_leftovers(world)) - before == {"tokens/held", "grants/held", "issuers/again"}
