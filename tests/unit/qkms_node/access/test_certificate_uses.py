"""A certificate is announced until its successor has been used after it."""

import re

import pytest

from ledgers.certificate_lives import DATABASE, DAY_MS, Lives
from ledgers.ledger_world import request
from qkms_node.access.expiring_clients import ExpiringClients
from qkms_node.ledger import commands as c
from qkms_node.ledger.certificates.records import Selector
from qkms_node.ledger.members.cluster_version import RELEASE_0_10, SUPPORTED
from qkms_node.service.certificates import uses


@pytest.fixture
def lives(monkeypatch):
    return Lives(monkeypatch)


def announced(lives, clients=None):
    """The serial numbers that a node names. Without `clients`, it has just restarted."""
    return re.findall(r"certificate (\w+)", " ".join((clients or ExpiringClients()).list_findings(lives.state)))


def test_the_warning_of_a_quiet_client_appears_by_time_alone(lives):
    clients = ExpiringClients()
    lives.use(old := lives.issue())
    assert announced(lives.on(68), clients) == []
    assert announced(lives.on(70), clients) == [old.serial]


@pytest.mark.parametrize("has_called", [True, False])
def test_a_renewal_ends_the_warning_only_once_it_is_used(lives, has_called):
    clients = ExpiringClients()
    old = lives.issue()
    if has_called:
        lives.on(1).use(old)
    new = lives.on(62).renew_with_ca(old)
    assert announced(lives.on(83), clients) == announced(lives) == [old.serial]
    lives.use(new)
    assert announced(lives, clients) == announced(lives) == []


def test_the_order_of_the_uses_counts_even_within_a_day(lives):
    old = lives.issue()
    new = lives.on(75).renew_with_ca(old)
    for _ in range(2):
        lives.use(old)
        assert announced(lives) == [old.serial]
        lives.use(new)
        assert announced(lives) == []


def test_the_warning_outlasts_the_expiry_despite_an_unused_renewal(lives):
    clients = ExpiringClients()
    lives.use(old := lives.issue())
    new = lives.on(62).renew_with_ca(old)
    for day in (89, 91, 96):
        lives.on(day).prune()
        assert announced(lives, clients) == [old.serial]
    lives.use(new)
    assert announced(lives, clients) == []


def test_an_expired_certificate_is_forgotten_after_a_week(lives):
    clients = ExpiringClients()
    lives.issue()
    assert announced(lives.on(89), clients)
    lives.on(98).prune()
    assert not announced(lives, clients)


@pytest.mark.parametrize("at_node", [True, False])
def test_a_longer_predecessor_does_not_hide_a_certificate(lives, at_node):
    old = lives.issue(days=730)
    new = lives.on(10).renew(old) if at_node else lives.on(10).renew_with_ca(old)
    lives.use(old if at_node else new)  # a job's last call may follow its renewal
    assert announced(lives.on(85)) == [new.serial]


def test_a_revoked_successor_does_not_hide_a_certificate(lives):
    lives.use(old := lives.issue())
    lives.use(new := lives.on(1).issue())
    lives.world.do(c.RevokeCertificates(request(), Selector(serial=new.serial)))
    assert announced(lives.on(80)) == [old.serial]


@pytest.mark.parametrize("period", [1, 7, 28, 31, 45, 59])
def test_a_job_that_keeps_its_renewals_is_never_announced(lives, period):
    clients = ExpiringClients()
    own = lives.issue()
    renewed = 0
    for day in range(1, 300):
        lives.on(day).prune()
        if day % period == 0:
            lives.use(used := own)
            if day >= renewed + 30:
                own = lives.renew(used)
                renewed = day
                lives.use(used)  # the job ends before it uses the renewal
        assert announced(lives, clients) == [], day


def test_a_read_only_copy_is_announced_although_its_original_renews_itself(lives):
    old = lives.issue()
    first = lives.on(30).renew(old)
    lives.on(31).use(old)
    second = lives.on(60).renew(first)
    lives.on(62).use(old)
    lives.on(68).use(second)
    assert announced(lives.on(70)) == [old.serial]
    new = lives.renew_with_ca(old)
    assert announced(lives) == [old.serial]
    lives.use(new)
    assert announced(lives) == []


@pytest.mark.parametrize("principal", [DATABASE, "spiffe://example/auditor/nightly"])
@pytest.mark.parametrize("upgrade_day", [0, 70, 100], ids=["new", "upgraded", "mixed"])
@pytest.mark.parametrize(
    ("renewals", "is_announced"),
    [
        pytest.param({31: 0, 59: 0}, True, id="lost its renewal"),
        pytest.param({31: 0, 62: 31}, False, id="kept its renewal"),
        pytest.param({30: 0, 37: 0, 45: 0}, True, id="lost a renewal every week"),
        pytest.param({31: 0, 32: 0}, False, id="repeated an interrupted renewal"),
        pytest.param({60: 0, 69: 0}, False, id="replicas that renew late, some days apart"),
        pytest.param({30: 0, 45: 0, 60: 30}, False, id="replicas weeks apart"),
        pytest.param({1: 0, 25: 0, 40: 0}, False, id="discarded early renewals while the CA was replaced"),
    ],
)
def test_a_job_that_loses_its_renewals_is_announced(monkeypatch, principal, upgrade_day, renewals, is_announced):
    """`renewals` maps the day of each renewal to that of its predecessor."""
    lives = Lives(monkeypatch, RELEASE_0_10 if upgrade_day else SUPPORTED)
    made = {0: lives.issue(principal)}
    for day, predecessor in renewals.items():
        made[day] = lives.on(day).renew(made[predecessor])
    if upgrade_day == 70:
        lives.on(70).world.do(c.RaiseVersion(SUPPORTED))
    assert announced(lives.on(75)) == [made[0].serial] * is_announced


def test_a_renewal_from_before_the_upgrade_counts_as_used_until_the_old_certificate_calls(monkeypatch):
    lives = Lives(monkeypatch, RELEASE_0_10)
    old = lives.issue()
    lives.on(62).renew_with_ca(old)
    assert announced(lives.on(75)) == []
    lives.world.do(c.RaiseVersion(SUPPORTED))
    assert announced(lives) == []
    lives.use(old)
    assert announced(lives) == [old.serial]


def test_a_use_at_a_wrong_time_does_not_keep_the_warning(lives):
    old = lives.issue()
    new = lives.on(70).renew_with_ca(old)
    lives.on(85).use(old)
    lives.world.do(c.AdvanceTime(), -10 * DAY_MS)
    assert announced(lives) == [old.serial]
    lives.use(new)
    assert announced(lives) == []


@pytest.mark.parametrize(("days", "principals"), [(90, 50), (90, 1), (7, 1)])
def test_constant_use_is_recorded_daily_and_in_common_entries(lives, monkeypatch, days, principals):
    monkeypatch.setattr(uses, "CHECKED_AT_ONCE", 20)
    own = [lives.issue(f"{DATABASE}-{number % principals}", days) for number in range(50)]
    for step in range(3 * 24 * 30):
        lives.on(step / 24 / 30)
        for each in own:
            lives.uses.note(each.fingerprint)
        lives.report()
    assert [len(entry.uses) for entry in lives.entries] == [50] * 3


def test_a_use_after_a_pause_is_recorded_at_once_but_never_ahead_of_the_ledger(lives):
    own = lives.issue()
    lives.on(5).report()
    lives.uses.note(own.fingerprint)
    lives.report()
    assert lives.state.certificates[own.fingerprint].used_ms == pytest.approx(lives.world.time_ms, abs=5)
    lives.world.do(c.RecordCertificates("node-1", (), ((own.fingerprint, 2**47), ("unknown", 1))))
    lives.world.do(c.RecordCertificates("node-1", (), ((own.fingerprint, 1),)))
    assert [each.used_ms for each in lives.state.certificates.values()] == [lives.state.time_ms - 1]


def test_a_large_inventory_is_searched_in_parts_and_changes_come_first(lives, monkeypatch):
    monkeypatch.setattr("qkms_node.access.expiring_clients.SEARCHED_AT_ONCE", 3)
    issued = [lives.issue(f"{DATABASE}-{number}") for number in range(10)]
    for each in issued:
        lives.use(each)
    clients = ExpiringClients()
    assert announced(lives.on(70), clients) == [each.serial for each in issued[:3]]
    lives.use(lives.renew_with_ca(issued[0]))
    assert announced(lives, clients) == [each.serial for each in issued[1:5]]
    clients.search(lives.state)
    assert announced(lives, clients) == [each.serial for each in issued[1:]]
    assert announced(lives.on(71), clients) == [each.serial for each in issued[1:]], "a new search hides nothing"
