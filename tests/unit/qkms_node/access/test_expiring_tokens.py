"""A node announces the end of a long-lived token that no renewal will move."""

import time
from datetime import timedelta

import pytest
from msgspec import UNSET

from ledgers.certificate_lives import DAY_MS, Lives
from ledgers.ledger_world import request
from one_node.local_node import BOB, local_node
from qkms_client import AsyncClient
from qkms_node.access import expiring_tokens
from qkms_node.access.expiring_tokens import ExpiringTokens
from qkms_node.ledger import commands as c
from qkms_node.ledger.members.cluster_version import RELEASE_0_11
from qkms_node.ledger.store.snapshot import restore, snapshot


@pytest.fixture
def lives(monkeypatch):
    return Lives(monkeypatch)


def create(lives, ttl, max_ttl=None, name="t", creator="operator"):
    limit = {"max_ttl_ms": max_ttl * DAY_MS} if max_ttl else {}
    command = c.CreateToken(request(principal=creator), name, "vault", int(ttl * DAY_MS), **limit)
    assert lives.world.do(command).changed


@pytest.mark.parametrize(
    ("ttl", "max_ttl", "renewed_after", "warned", "paged"),
    [
        pytest.param(30, None, None, 22.5, 25, id="never renewed"),
        pytest.param(30, 365, None, 22.5, 25, id="never renewed, with a distant limit"),
        pytest.param(30, 30, 1, 22.5, 25, id="at its limit from the start"),
        pytest.param(1, 90, 0.5, 69, 75, id="renewed up to its limit"),
        pytest.param(30, 90, 22, 69, 75, id="renewed up to its limit, as late as Vault does"),
        pytest.param(30, None, 22, None, None, id="renewed as late as Vault does"),
        pytest.param(1, None, 0.5, None, None, id="short TTL, renewed"),
        pytest.param(1, 90, None, None, None, id="short TTL, not renewed"),
        pytest.param(7, None, None, None, None, id="short-lived"),
        pytest.param(1, 7, 0.5, None, None, id="short-lived by its limit"),
    ],
)
def test_the_days_of_the_warning_and_the_page(lives, ttl, max_ttl, renewed_after, warned, paged):
    """The alert also waits until only 14 days are left."""
    tokens = ExpiringTokens()
    create(lives, ttl, max_ttl)
    seen = {}
    for day in (step / 2 for step in range(1, 200)):
        lives.on(day + 0.01).world.do(c.AdvanceTime())
        if renewed_after and day % renewed_after == 0:
            lives.world.do(c.RenewToken(request(), "t", 0))
        for each in tokens.list_findings(lives.state):
            assert each.subject == "vault"
            seen.setdefault(each.expires_s is not None, day)
    assert (seen.get(False), seen.get(True)) == (warned, paged)


@pytest.mark.parametrize(("increment", "warned"), [(2, None), (8, 45), (0, 61)])
def test_a_token_is_judged_by_the_increment_of_its_last_renewal(lives, increment, warned):
    """The daily renewals end on day 39."""
    tokens = ExpiringTokens()
    create(lives, 30)
    seen = []
    for day in range(1, 70):
        lives.on(day).world.do(c.RenewToken(request(), "t", increment * DAY_MS) if day < 40 else c.AdvanceTime())
        if tokens.list_findings(restore(snapshot(lives.on(day + 0.6).state))):
            seen.append(day)
    assert min(seen, default=None) == warned


def test_the_increment_is_not_recorded_while_a_member_could_not_read_it(monkeypatch):
    lives = Lives(monkeypatch, RELEASE_0_11)
    create(lives, 30)
    assert lives.world.do(c.RenewToken(request(), "t", 2 * DAY_MS)).token.increment_ms is UNSET


def test_a_login_is_not_announced(lives):
    create(lives, 30, creator="vault")
    assert not ExpiringTokens().list_findings(lives.on(29).state)


def test_only_a_renewal_or_revocation_ends_the_warning_even_after_a_restart(lives):
    tokens = ExpiringTokens()
    create(lives, 30, 60)
    create(lives.on(26), 30, name="uninstalled")
    [finding] = tokens.list_findings(restore(snapshot(lives.state)))
    assert finding.startswith("token t of vault is not being renewed, and expires in ")
    lives.world.do(c.RenewToken(request(), "t", 0))
    assert not tokens.list_findings(lives.state)
    for name in ("t", "uninstalled"):
        lives.on(50).world.do(c.RenewToken(request(), name, 0))
    [finding] = tokens.list_findings(lives.state)
    assert "cannot be renewed beyond its --max-ttl" in finding
    lives.world.do(c.RevokeToken(request(), "t"))
    assert not tokens.list_findings(lives.state)


@pytest.mark.parametrize("is_replaced", [True, False])
def test_the_warning_outlasts_the_expiry_for_a_week_or_until_there_is_a_new_token(lives, is_replaced):
    tokens = ExpiringTokens()
    create(lives, 30)
    tokens.list_findings(lives.on(29).state)
    lives.on(36).world.do(c.AdvanceTime())
    assert not lives.state.tokens
    assert "has expired" in tokens.list_findings(lives.state)[0]
    if is_replaced:
        create(lives, 30, name="new")
    else:
        lives.on(38)
    assert not tokens.list_findings(lives.state)


@pytest.mark.node
async def test_the_status_and_the_metrics_name_the_principal(tmp_path, monkeypatch):
    async with local_node(tmp_path) as node, AsyncClient(node.profile()) as admin:
        await node.node.wait_root()
        await admin.create_token(BOB.uri, ttl=timedelta(days=30))
        monkeypatch.setattr(
            expiring_tokens, "time", type("Later", (), {"time": lambda: time.time() + 26 * 86_400})
        )
        findings = (await admin.status()).findings
        assert [each.subject for each in findings if each.code == "token-expiring"] == [BOB.uri]
        read = node.node.base.metrics.registry.get_sample_value
        labels = {"code": "token-expiring", "principal": BOB.uri}
        assert read("qkms_finding", labels | {"severity": "warning"}) == 1
        [token] = [each async for each in admin.list_tokens()]
        end_s = read("qkms_peer_certificate_expiry_timestamp_seconds", labels)
        assert end_s == pytest.approx(token.expire_time.timestamp(), abs=1)
