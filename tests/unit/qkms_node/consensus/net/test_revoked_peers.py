"""Raft drops and refuses a member whose certificate is revoked, or cannot be checked."""

import socket
from contextlib import nullcontext
from dataclasses import replace

import pytest

from consensus_rigs.meshes import closing, run, start
from ledgers.ledger_world import LedgerWorld, request
from one_node.signing_node import identify
from qkms_node.access import revocations
from qkms_node.access.revocations import explain_peer_refusal, is_members_own
from qkms_node.consensus.net import dialing, frames, mesh
from qkms_node.ledger import commands as c
from qkms_node.ledger.certificates.records import CertificateId, Selector, Source
from qkms_node.ledger.members.cluster_version import RECOVERY
from qkms_node.ledger.members.records import MemberRecord, MemberRole

YEAR_2200_MS = 7_258_118_400_000


def connect(authority, members, monkeypatch):
    """Returns a ledger, node-1, which follows it, its reports, and node-2."""
    monkeypatch.setattr(mesh, "_TRUST_CHECK_S", 0)
    world = LedgerWorld(time_ms=YEAR_2200_MS)
    world.do(c.BootstrapMembers(tuple(MemberRecord(n, n, n, n, MemberRole.VOTER) for n in members)))
    world.do(c.RaiseVersion(RECOVERY))

    def explain(peer, chain):
        return explain_peer_refusal(lambda: nullcontext(world.state), chain, f"spiffe://qkms.dev/node/{peer}")

    one, reports = start(members, "node-1", replace(authority.node("node-1"), explain_refusal=explain))
    two, _ = start(members, "node-2", authority.node("node-2"))
    run([one, two], lambda: one.up and two.up)
    return world, one, reports, two


def count_refusals(reports):
    return sum(event == "consensus.stranger_refused" and "was revoked" in f["problem"] for event, f in reports)


def test_revoked_member_is_dropped_and_refused(authority, three_members, monkeypatch):
    world, one, reports, two = connect(authority, three_members, monkeypatch)
    with closing(one, two):
        selector = Selector(principal="spiffe://qkms.dev/node/node-2", issued_before_ms=world.time_ms)
        world.do(c.RevokeCertificates(request(), selector))
        run([one, two], lambda: count_refusals(reports) >= 2)
        assert (one.up, one.losses) == (set(), 1)


def test_removed_member_keeps_its_route_until_its_id_is_used_again(authority, three_members, monkeypatch):
    world, one, reports, two = connect(authority, three_members, monkeypatch)
    with closing(one, two):
        world.do(c.RemoveMember(request(), "node-2"))
        one.mesh.poll(0)
        assert one.up == {"node-2"}
        world.do(c.AddMember(request(), "node-2", "a:1", "a:2", "node-2"))
        run([one, two], lambda: count_refusals(reports))
        assert not one.up


@pytest.mark.parametrize("reported", ["none", "this", "another"])
def test_only_a_members_own_certificate_is_dialed_back(authority, three_members, monkeypatch, reported):
    look_up = socket.getaddrinfo

    def resolve(name, *arguments, **options):
        return look_up("127.0.0.2" if name == "moved" else name, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    caller = authority.node("node-2")
    world = LedgerWorld()
    fingerprint = identify(caller.certificate).fingerprint if reported == "this" else "0" * 64
    own = c.ReportedCertificate(
        CertificateId(fingerprint, "01", "node-2", 1, (fingerprint,)), 2**47, Source.FIRST_USE, is_own=True
    )
    world.do(c.RecordCertificates("node-2", () if reported == "none" else (own,)))
    asked = []

    def is_known(peer, chain):
        asked.append(peer)
        return is_members_own(lambda: nullcontext(world.state), chain, peer)

    named = {**three_members, "node-2": f"moved:{three_members['node-2'].rpartition(':')[2]}"}
    one, _ = start(named, "node-1", replace(authority.node("node-1"), is_known=is_known))
    two, _ = start(three_members, "node-2", caller)
    with closing(one, two):
        run([one, two], lambda: asked)
        dials = []
        begin = dialing.Round.begin
        monkeypatch.setattr(dialing.Round, "begin", lambda *arguments: dials.append(begin(*arguments)))
        run([one, two], lambda: one.up or len(dials) > 8)
        assert bool(one.up) == (reported != "another")


@pytest.mark.parametrize(
    ("owner", "step", "error"),
    [
        (revocations, "identify_chain", ValueError),
        (mesh, "peer_id", KeyError),
        (frames.FrameReader, "feed", KeyError),
        (mesh.Mesh, "accepted", OSError),
    ],
)
def test_an_unforeseen_error_costs_only_its_connection(authority, three_members, monkeypatch, owner, step, error):
    original = getattr(owner, step)

    def fail_once(*_):
        monkeypatch.setattr(owner, step, original)
        raise error

    monkeypatch.setattr(owner, step, fail_once)
    _, one, _, two = connect(authority, three_members, monkeypatch)
    with closing(one, two):
        assert getattr(owner, step) is original
