"""Revocations by removal and by issuer, their audit records, and the limits of the inventory."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import UNSET
from msgspec.structs import replace

from ledgers.ledger_world import request, seeded
from ledgers.node_cas import NODE_2, OTHER, ROOT, STOLEN, certificate, form_cluster, give_ca, report, revoke
from qkms.audit import fields_of
from qkms_node.ledger import commands as c
from qkms_node.ledger.certificates import inventory
from qkms_node.ledger.certificates.matching import find_revocation, find_revoked_issuer, format_name, parse_name
from qkms_node.ledger.certificates.records import CertificateId, Selector, Source
from qkms_node.ledger.history.records import HistoryCause
from qkms_node.ledger.issuers.records import IssuerSettings
from qkms_node.ledger.members.cluster_version import (
    RECOVERY,
    RELEASE_0_9,
    RELEASE_0_10,
    RELEASE_0_12,
    RELEASE_0_13,
    RELEASE_0_14,
    SERVICES,
    required_version,
)
from qkms_node.ledger.members.records import SettingsRecord
from qkms_node.ledger.members.succession import MAX_EARLIER_CAS
from qkms_node.ledger.store.snapshot import restore, snapshot
from qkms_node.service.certificates.node_cas import list_valid_cas


def list_audited(world):
    records = map(fields_of, world.state.audit)
    return [parse_name(each["resource"]) for each in records if each["method"] == "revoke_certificates"]


@pytest.mark.parametrize("version", [RECOVERY - 1, RECOVERY])
def test_removal_revokes_the_member_from_version_8(version):
    world = form_cluster(version)
    old = certificate("old", NODE_2, first_issue_ms=world.time_ms)
    assert world.do(c.RemoveMember(request(), "node-2")).changed
    rejoined = certificate("new", NODE_2, first_issue_ms=world.time_ms)
    assert (find_revocation(world.state, old) is not None) == (version == RECOVERY)
    assert find_revocation(world.state, rejoined) is None
    assert find_revocation(world.state, certificate("other", "spiffe://example/node/node-1")) is None
    assert list_audited(world) == [record.selector for record in world.state.revocations.values()]


def test_a_removal_revokes_the_members_ca_but_not_its_known_certificates():
    world = form_cluster(RELEASE_0_13)
    give_ca(world, "node-2", STOLEN)
    report(world, honest := certificate("honest"))
    world.do(c.RemoveMember(request(), "node-2"))
    report(world, forged := certificate("forged"))
    assert find_revocation(world.state, honest) is None
    assert find_revocation(world.state, forged).reason == "its node node-2 was removed"
    assert STOLEN in [selector.issuer for selector in list_audited(world)], "a restore must repeat it"
    assert list_valid_cas(world.state, ()) == []


@pytest.mark.parametrize("version", [RELEASE_0_13, RELEASE_0_14])
def test_a_removal_revokes_the_earlier_cas_too_from_version_22(version):
    world = form_cluster(version)
    for ca_key in (STOLEN, OTHER, UNSET):
        give_ca(world, "node-2", ca_key)
    world.state = restore(snapshot(world.state))
    world.do(c.RemoveMember(request(), "node-2"))
    revoked = [each.issuer for each in list_audited(world) if each.issuer]
    assert revoked == ([STOLEN, OTHER] if version == RELEASE_0_14 else [])


def test_a_member_can_neither_forget_a_ca_nor_list_too_many():
    world = form_cluster(RELEASE_0_14)
    give_ca(world, "node-2", STOLEN)
    settings = SettingsRecord("", (), "keyfile", ca_key=OTHER, earlier_cas=(ROOT,))
    assert world.do(c.ReportSettings("node-2", settings)).changed
    assert not world.do(c.ReportSettings("node-2", settings)).changed
    assert world.state.member_settings["node-2"].cas == (STOLEN, OTHER)
    for number in range(2 * MAX_EARLIER_CAS):
        give_ca(world, "node-2", f"{number:064x}")
    assert len(world.state.member_settings["node-2"].earlier_cas) == MAX_EARLIER_CAS


@pytest.mark.parametrize("form", ["serial", "principal", "issuer", "known"])
def test_the_tokens_that_a_revoked_certificate_has_issued_to_administrators_end(form):
    world = form_cluster(RELEASE_0_14)
    earlier = certificate("earlier", "operator/carol")
    stolen = certificate("stolen", "operator/alice")
    honest = certificate("honest", "operator/carol", OTHER)
    world.do(
        c.CreateToken(request(principal=earlier.principal), "earlier", "operator/bob", 10**6, certificate=earlier)
    )
    theft_ms = world.time_ms + 1
    for name, holder, by in (
        ("bob", "operator/bob", stolen),
        ("vault", "vault", stolen),
        ("own", "operator/bob", honest),
    ):
        world.do(c.CreateToken(request(principal=by.principal), name, holder, 10**6, certificate=by), 5)
    selector = {
        "serial": Selector(serial=stolen.serial),
        "principal": Selector(principal=stolen.principal, issued_before_ms=world.time_ms),
        "issuer": Selector(issuer=STOLEN),
        "known": Selector(issuer=STOLEN, keep_known_before_ms=theft_ms),
    }[form]
    world.do(c.RevokeCertificates(request(), selector))
    assert "bob" in world.state.tokens, "an earlier release names no administrators"
    assert world.do(c.RevokeCertificates(request(), selector, administrators=("operator/*",))).changed
    assert set(world.state.tokens) == {"vault", "own"} | (set() if form == "issuer" else {"earlier"})
    assert "tokens/bob" in {
        each["resource"] for each in map(fields_of, world.state.audit) if each["method"] == "revoke_token"
    }


@pytest.mark.parametrize("case", ["shared", "root", "full inventory"])
def test_a_removal_keeps_a_ca_whose_revocation_would_hurt_others(monkeypatch, case):
    world = form_cluster(RELEASE_0_13)
    report(world, certificate("own", "spiffe://example/node/node-1"), is_own=True)
    ca_key = ROOT if case == "root" else STOLEN
    give_ca(world, "node-2", ca_key)
    if case == "shared":
        give_ca(world, "node-1", STOLEN)
    if case == "full inventory":
        monkeypatch.setattr(inventory, "MAX_CERTIFICATES", 1)
    assert world.do(c.RemoveMember(request(), "node-2")).changed
    assert find_revoked_issuer(world.state, [ca_key]) is None

    (finding,) = list_valid_cas(world.state, ())
    assert f"qkms cert revoke --issuer {ca_key} --keep-known" in finding
    assert ("first move node-1 to another CA" in finding) == (case != "full inventory")
    world.do(c.RevokeCertificates(request(), Selector(issuer=ca_key), ""))
    assert list_valid_cas(world.state, ()) == []


@pytest.mark.parametrize("version", [RELEASE_0_12, RELEASE_0_13])
def test_the_tokens_and_grants_of_a_revoked_principal_end_from_version_21(version):
    world = form_cluster(version)
    for principal in ("alice", "bob"):
        world.do(c.CreateToken(request(principal="admin"), principal, principal, 10**6))
        world.do(
            c.CreateGrant(request(principal="admin"), principal, principal, ("crypto.decrypt",), ("a",), (), 10**6)
        )
    revoke(world, principal="alice", issued_before_ms=world.time_ms)
    left = {"bob"} if version == RELEASE_0_13 else {"alice", "bob"}
    assert set(world.state.tokens) == left
    assert set(world.state.grants) == left
    audited = {each["resource"] for each in map(fields_of, world.state.audit) if "revoke_" in each["method"]}
    assert ({"tokens/alice", "grants/alice"} <= audited) == (version == RELEASE_0_13)


@pytest.mark.parametrize("is_up_to_now", [True, False])
def test_a_revocation_ends_what_its_principal_has_given_or_got_until_its_cut_off(is_up_to_now):
    world = form_cluster(RELEASE_0_14)

    def delegate(name):
        world.do(c.CreateToken(request(principal="admin"), name, "alice", 10**6))
        world.do(c.CreateGrant(request(principal="alice"), name, "bob", ("crypto.decrypt",), ("a",), (), 10**6))

    delegate("earlier")
    cut_off_ms = world.time_ms
    delegate("later")
    if is_up_to_now:  # a wrong clock has dated them
        for table in (world.state.tokens, world.state.grants):
            table["later"] = replace(table["later"], create_ms=world.time_ms + 10**5)
        cut_off_ms = world.time_ms + 2
    revoke(world, principal="alice", issued_before_ms=cut_off_ms)
    assert set(world.state.tokens) == set(world.state.grants) == (set() if is_up_to_now else {"later"})


def test_serial_with_a_principal_spares_other_principals():
    world = seeded()
    one = certificate("a", "external:kmip/a")
    revoke(world, serial=one.serial, principal=one.principal)
    assert find_revocation(world.state, one)
    assert not find_revocation(world.state, certificate("a", "external:vault/a"))


def test_root_covers_every_intermediate():
    world = seeded()
    revoke(world, issuer=ROOT)
    assert find_revocation(world.state, certificate("a", issuer=OTHER))


def test_keeping_known_certificates():
    world = seeded()
    honest, forged = certificate("honest"), certificate("forged", "mallory")
    report(world, honest)
    theft_ms = world.time_ms + 1
    report(world, forged)
    renewed = certificate("renewed", family="honest")
    moved = certificate("moved", issuer=OTHER, family="honest")
    laundered = certificate("laundered", "mallory", OTHER, "forged")
    for one, predecessor in ((renewed, honest), (moved, renewed), (laundered, forged)):
        report(world, one)  # its first use is reported first
        report(world, one, Source.RENEWED, renews=predecessor.fingerprint)
    twin = CertificateId("f" * 64, honest.serial, honest.principal, honest.first_issue_ms, honest.issuers)

    revoke(world, issuer=STOLEN, keep_known_before_ms=theft_ms)
    assert [find_revocation(world.state, each) for each in (honest, renewed, moved)] == [None] * 3
    assert all(find_revocation(world.state, each) for each in (forged, laundered, twin))
    assert find_revoked_issuer(world.state, [OTHER, STOLEN])
    assert set(list_audited(world)) == {record.selector for record in world.state.revocations.values()}

    assert not revoke(world, issuer=STOLEN, keep_known_before_ms=world.time_ms).changed
    assert find_revocation(world.state, forged)
    assert revoke(world, issuer=STOLEN).changed
    assert find_revocation(world.state, honest)


def test_only_logins_end():
    world = seeded()
    own = certificate("own")
    world.do(c.CreateToken(request(), "login", "alice", 10**6, certificate=own))
    world.do(c.CreateToken(request(), "older login", "alice", 10**6))
    world.do(c.CreateToken(request(), "for another", "vault", 10**6, certificate=own))
    revoke(world, serial=own.serial)
    assert set(world.state.tokens) == {"older login", "for another"}
    revoke(world, principal="alice", issued_before_ms=world.time_ms)
    assert set(world.state.tokens) == {"for another"}


def test_commands_need_version_8():
    for command in (
        c.RevokeCertificates(c.Request("id", b"", "alice", forget=True), Selector(issuer=ROOT)),
        c.RecordCertificates("node-1", ()),
        c.CreateToken(request(), "id", "alice", 1, ca="ca", certificate=certificate("a")),
    ):
        assert required_version(command) == RECOVERY


@given(st.text(min_size=1), st.integers(1, 2**48 - 1))
def test_name_holds_the_selector(principal, time_ms):
    for selector in (
        Selector(principal=principal, issued_before_ms=time_ms),
        Selector(serial="0123", principal=principal),
        Selector(issuer=STOLEN, keep_known_before_ms=time_ms),
    ):
        assert parse_name(format_name(selector)) == selector


@pytest.mark.parametrize(
    "name",
    [
        "",
        "revocations/",
        "serial=0A",
        "revocations/serial=xy",
        "revocations/serial=0a",
        "revocations/principal=a",
        "revocations/issuer=00",
        "revocations/serial=0A;other=1",
        "revocations/principal=a;issued_before_ms=-1",
    ],
)
def test_other_names_are_refused(name):
    with pytest.raises(ValueError, match="not the name of a revocation"):
        parse_name(name)


def test_inventory_changes_no_revision_and_forgets_expired_certificates():
    world = seeded()
    before = world.state.revision, world.state.audit_length
    report(world, certificate("short"), lifetime_ms=10, is_own=True)
    report(world, certificate("long"))
    world.state = restore(list(snapshot(world.state)))
    assert inventory.find_member_certificate(world.state, "node-1").id == certificate("short")
    world.do(c.RecordCertificates("node-1", ()), later_ms=10)
    assert [record.id for record in world.state.certificates.values()] == [certificate("long")]
    assert inventory.find_member_certificate(world.state, "node-1") is None
    assert (world.state.revision, world.state.audit_length) == before


def test_limits_of_the_inventory(monkeypatch):
    for name, limit in (("MAX_CERTIFICATES_OF_ONE", 2), ("MAX_EXTERNAL", 1), ("MAX_CERTIFICATES", 4)):
        monkeypatch.setattr(inventory, name, limit)
    world = seeded()
    known = {}

    def add(name, principal, source=Source.FIRST_USE, renews="", **fields):
        known[name] = certificate(name, principal, family=renews)
        report(world, known[name], source, renews=renews and known[renews].fingerprint, **fields)
        return " ".join(name for name, one in known.items() if one.fingerprint in world.state.certificates)

    assert [add("b", "bob"), add("a1", "alice"), add("a2", "alice"), add("a3", "alice")][-1] == "b a1 a2"
    assert add("a4", "alice", Source.RENEWED, "a2") == "b a1 a4"
    assert add("a5", "alice", Source.RENEWED, "a3") == "b a1 a4"
    assert [add("x1", "external:kmip/1"), add("x2", "external:kmip/2")][-1] == "b a1 a4 x1"
    assert add("c", "carol", Source.REGISTERED) == "b a1 a4 x1"
    assert add("n", NODE_2, is_own=True) == "b a1 a4 x1 n"


def renew(world, old, name, issuer, **fields):
    new = certificate(name, issuer=issuer, family="forged")
    report(world, new, Source.RENEWED, renews=old.fingerprint, **fields)
    return new


def test_flood_of_renewals_neither_hides_a_forgery_nor_displaces_the_owner(monkeypatch):
    monkeypatch.setattr(inventory, "MAX_CERTIFICATES_OF_ONE", 4)
    world = seeded()
    honest = certificate("honest")
    latest = certificate("forged")
    report(world, honest)
    theft_ms = world.time_ms + 1
    report(world, latest)
    latest = laundered = renew(world, latest, "laundered", OTHER)
    for number in range(10):
        latest = renew(world, latest, f"flood {number}", STOLEN)
    revoke(world, issuer=STOLEN, keep_known_before_ms=theft_ms)
    assert find_revocation(world.state, laundered)
    assert not find_revocation(world.state, honest)


def test_forgery_whose_renewal_was_never_reported_stays_tied_to_its_ca():
    world = seeded()
    forged = certificate("forged")
    theft_ms = world.time_ms
    report(world, forged, lifetime_ms=100)
    renew(world, forged, "laundered", OTHER, lifetime_ms=100)
    unreported = certificate("unreported", issuer=OTHER, family="forged")
    report(world, unreported)
    world.do(c.RecordCertificates("node-1", ()), later_ms=200)
    revoke(world, issuer=STOLEN, keep_known_before_ms=theft_ms)
    assert find_revocation(world.state, unreported)


def test_revocation_frees_a_flooded_inventory():
    world = seeded()
    honest = certificate("honest", "bob")
    report(world, honest)
    for number in range(inventory.MAX_REVOKED + 1):
        report(world, certificate(f"forged {number}"))
    revoke(world, principal="alice", issued_before_ms=world.time_ms)
    assert list(world.state.certificates) == [honest.fingerprint]


def test_continuing_alone_revokes_what_lost_entries_have_enrolled():
    world = form_cluster()
    lost_ms = world.time_ms + 1_000
    now_ms = world.time_ms + 2_000
    world.do(c.StartHistory(request(), "node-1", HistoryCause.CONTINUED_ALONE, now_ms), later_ms=0)
    world.do(c.RemoveMember(request(), "node-2"), later_ms=0)
    assert find_revocation(world.state, certificate("lost", NODE_2, first_issue_ms=lost_ms))
    assert not find_revocation(world.state, certificate("rejoined", NODE_2, first_issue_ms=now_ms))


def test_unused_join_tokens_of_a_revoked_certificate_end():
    world = form_cluster()
    stolen = certificate("stolen")
    report(world, stolen)
    for node, principal in (("unused", "alice"), ("used", "alice"), ("honest", "bob")):
        world.do(c.AddMember(request(principal=principal), node, node, node, node, bytes(32), 10**6))
    world.do(c.RedeemToken(request(), "used", bytes(32), b"request", b"certificate"))
    revoke(world, serial=stolen.serial)
    assert set(world.state.join_tokens) == {"used", "honest"}


def test_ended_login_creates_no_token():
    """A node that lags may still propose one."""
    world = form_cluster(SERVICES)
    issuer = world.do(c.CreateIssuer(request(), "ci", IssuerSettings("https://a", "qkms", {}, "pod", 1))).issuer

    def create_token(platform, generation):
        login = CertificateId("", "01", "pod", 0, (), platform, generation)
        return world.do(
            c.CreateToken(request(principal="pod"), f"t{world.state.revision}", "pod", 1_000, certificate=login)
        )

    assert create_token("issuers/ci", issuer.generation).changed
    assert create_token("issuers/ci", issuer.generation - 1).code == "PERMISSION_DENIED"
    assert create_token("issuers/gone", issuer.generation).code == "PERMISSION_DENIED"
    assert create_token("trustDomains/other", issuer.generation).changed


def test_a_short_renewal_stays_marked_whichever_report_comes_first():
    world = form_cluster()
    one = certificate("one")
    report(world, one)
    assert b"is_short_renewal" not in b"".join(snapshot(world.state))
    report(world, one, Source.REGISTERED, is_short_renewal=True)
    report(world, one)
    assert restore(snapshot(world.state)).certificates[one.fingerprint].is_short_renewal is True


@pytest.mark.parametrize("version", [RELEASE_0_9, RELEASE_0_10])
def test_a_certificate_that_is_renewed_again_and_again_stays_known_from_version_18(monkeypatch, version):
    monkeypatch.setattr(inventory, "MAX_CERTIFICATES_OF_ONE", 3)
    world = form_cluster(version)
    old = certificate("forged")
    report(world, old)
    renewals = [renew(world, old, f"run {number}", STOLEN) for number in range(3)]
    table = restore(snapshot(world.state)).certificates
    assert (old.fingerprint in table) == (version == RELEASE_0_10)
    assert table[renewals[-1].fingerprint].renews == (old.fingerprint if version == RELEASE_0_10 else UNSET)
