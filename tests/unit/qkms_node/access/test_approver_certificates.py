"""A node warns before its approvers can no longer approve."""

import time
from datetime import UTC, datetime

import pytest
from msgspec.structs import replace

from ledgers.certificate_lives import DAY_MS, START_MS, Lives
from qkms_node.access.approver_certificates import check_approvers
from qkms_node.cli.check import warnings
from qkms_node.config.node import load
from qkms_node.ledger.commands import RaiseVersion
from qkms_node.ledger.members.cluster_version import RELEASE_0_10, SUPPORTED
from qkms_node.setup.bootstrap import ClusterSpec, InitialNode, bootstrap_cluster
from qkms_node.telemetry.findings import FindingState, Summary

APPROVERS = [f"spiffe://example/operator/{name}" for name in ("alice", "bob", "carol")]
BOB = APPROVERS[1]


def check(lives, day):
    """Returns the findings by their principals, and the day on which dual control ends, if that is announced."""
    lives.on(day).prune()
    reports = list(check_approvers(lives.state, APPROVERS, {"ca"}, datetime.fromtimestamp(time.time(), UTC)))
    ends = [round((each.expires_s * 1000 - START_MS) / DAY_MS) for each in reports if each.expires_s]
    return {each.subject: each for each in reports if each.subject}, ends


def certify(lives):
    own = [lives.issue(name) for name in APPROVERS]
    for each in own:
        lives.use(each)
    return own


@pytest.mark.parametrize("signed", ["nothing", "renew", "renew_with_ca", "issue"])
def test_idle_approvers_page_whatever_was_signed_for_them(monkeypatch, signed):
    lives = Lives(monkeypatch)
    for each in certify(lives):
        if signed != "nothing":
            getattr(lives.on(62), signed)(each.principal if signed == "issue" else each)
    assert check(lives, 68) == ({}, [])
    for day, end in ((70, 90), (91, 91), (120, 120)):
        unready, ends = check(lives, day)
        assert (list(unready), ends) == (APPROVERS, [end])


def test_two_approvers_who_have_connected_with_their_renewals_end_the_page(monkeypatch):
    lives = Lives(monkeypatch)
    alice, bob, carol = certify(lives)
    lives.use(lives.on(75).renew(alice))
    renewal = lives.renew_with_ca(bob)
    unready, ends = check(lives, 76)
    assert ends == [90]
    assert unready[BOB].endswith("bob expires on 2030-04-01; a later one was signed, but is not in use")
    lives.use(renewal)
    unready, ends = check(lives, 76)
    assert (list(unready), ends) == ([carol.principal], [])


def test_approvers_who_renew_daily_stay_quiet_even_if_they_never_connect_otherwise(monkeypatch):
    lives = Lives(monkeypatch)
    own = certify(lives)
    for day in range(1, 200):
        if day % 30 == 0:
            own = [lives.on(day).renew(each) for each in own]
        assert check(lives, day) == ({}, [])


def test_an_approver_who_starts_from_a_copy_is_announced_although_the_original_renews_itself(monkeypatch):
    lives = Lives(monkeypatch)
    copy = lives.issue(BOB)
    first = lives.on(30).renew(copy)
    second = lives.on(60).renew(first)
    lives.on(62).use(copy)
    lives.on(68).use(second)
    assert "bob expires on 2030-04-01" in check(lives, 70)[0][BOB]


def test_short_certificates_are_announced_only_after_their_renewal_is_due(monkeypatch):
    lives = Lives(monkeypatch)
    own = [lives.issue(name, days=30) for name in APPROVERS]
    for each in own:
        lives.use(each)
    for day in range(1, 65):
        if day % 11 == 0 and day < 50:
            own = [lives.on(day).renew(each, days=30) for each in own]
            for each in own:  # `cert renew` connects once with its result
                lives.use(each)
        assert check(lives, day) == ({}, []), day
    unready, ends = check(lives, 66)
    assert (list(unready), ends) == (APPROVERS, [74])


def test_a_certificate_counts_only_under_a_trusted_ca_and_once_it_is_used(monkeypatch):
    lives = Lives(monkeypatch)
    lives.use(lives.issue(BOB, ca="replaced"))
    assert check(lives, 1)[0][BOB] == f"the cluster knows no valid certificate of the approver {BOB}"
    new = lives.issue(BOB)
    assert "has not connected" in check(lives, 1)[0][BOB]
    lives.use(new)
    assert BOB not in check(lives, 1)[0]


def test_an_upgrade_causes_no_warning(monkeypatch):
    lives = Lives(monkeypatch, RELEASE_0_10)
    alice, bob, carol = certify(lives)
    lives.on(40).renew(alice)
    lives.renew_with_ca(bob)
    lives.issue(carol.principal)
    assert check(lives, 80) == ({}, [])
    lives.world.do(RaiseVersion(SUPPORTED))
    assert check(lives, 95) == ({}, [])


@pytest.mark.parametrize(
    "name", ["witness/operator/bob", "example/operators/bob", "example/bob", "example/node/bob"]
)
def test_check_warns_of_an_impossible_name(name, tmp_path):
    bootstrap_cluster(tmp_path / "new", ClusterSpec("example", [InitialNode("node-1", "127.0.0.1")], "example"))
    config = load(tmp_path / "new/node-1/node.toml")
    config = replace(config, access=replace(config.access, approvers=(BOB, f"spiffe://{name}")))
    # The later checks would try the node's ports.
    warning = next(each for each in warnings(config) if each.startswith("access.approvers"))
    assert name in warning
    assert warning.endswith(f"did you mean {BOB}?")


def test_the_metric_tells_sets_of_approvers_apart():
    def read(*approvers):
        metrics = FindingState(lambda: Summary((), {}, 0), approvers).collect()
        return next(each.samples[0].value for each in metrics if each.name == "qkms_approvers_checksum")

    assert read() == 0 != read("a", "b") == read("b", "a") != read("a", "c")
