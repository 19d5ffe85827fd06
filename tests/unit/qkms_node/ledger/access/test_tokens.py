"""Access tokens in the ledger: lifetimes, limits, and what they leave behind."""

import pytest
from msgspec.structs import replace

from ledgers.ledger_world import HOUR_MS, LedgerWorld, request
from qkms_node.ledger import commands as c
from qkms_node.ledger.access import tokens
from qkms_node.ledger.access.records import TokenOptions
from qkms_node.ledger.certificates.records import CertificateId
from qkms_node.ledger.members.cluster_version import required_version
from qkms_node.ledger.store.snapshot import digest, restore, snapshot


def at_version(version: int) -> LedgerWorld:
    world = LedgerWorld()
    world.do(c.RaiseVersion(version))
    return world


def log_in(world: LedgerWorld, token_id: str, principal: str = "bob", ttl_ms: int = HOUR_MS) -> c.Outcome:
    return world.do(c.CreateToken(request(principal=principal), token_id, principal, ttl_ms))


def issue(world: LedgerWorld, token_id: str, principal: str = "bob", **limits: int) -> c.Outcome:
    return world.do(c.CreateToken(request(principal="admin"), token_id, principal, 1_000, **limits))


@pytest.fixture
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tokens, "MAX_TOKENS_OF_ONE", 3)
    monkeypatch.setattr(tokens, "MAX_TOKENS", 5)


@pytest.mark.parametrize(("max_ttl_ms", "certificate_ms"), [(2_500, 9_000), (9_000, 2_500)])
def test_renewals_stop_at_the_earlier_limit(max_ttl_ms: int, certificate_ms: int) -> None:
    world = at_version(6)
    start_ms = world.time_ms + 1
    issue(world, "t", max_ttl_ms=max_ttl_ms, not_after_ms=start_ms + certificate_ms)
    expiries = [world.do(c.RenewToken(request(), "t", 0), 800).token.expire_ms - start_ms for _ in range(3)]
    assert expiries == [1_800, 2_500, 2_500]
    assert world.do(c.RenewToken(request(), "t", 0), 100).code == "TOKEN_NOT_FOUND"


@pytest.mark.parametrize("issued_at", [5, 6])
def test_periodic_token_lives_while_it_is_renewed_and_schedules_nothing(issued_at: int) -> None:
    world = at_version(issued_at)
    issue(world, "t")
    world.do(c.RaiseVersion(6))
    for _ in range(50):
        assert world.do(c.RenewToken(request(), "t", 0), 900).changed
    assert not world.state.due
    world.state = restore(snapshot(world.state))
    assert world.state.next_due_ms() == world.time_ms + 1_000
    world.do(c.AdvanceTime(), 1_000)
    assert not world.state.tokens
    assert world.state.next_due_ms() is None
    assert b"expire_access_token" in world.state.audit[-1]


def test_expired_token_cannot_be_renewed_while_it_waits_to_be_dropped() -> None:
    world = at_version(6)
    for number in range(150):
        issue(world, f"{number:03}")
    assert world.do(c.RenewToken(request(), "149", 0), HOUR_MS).code == "TOKEN_NOT_FOUND"
    assert "149" in world.state.tokens


@pytest.mark.usefixtures("small_limits")
def test_login_evicts_the_own_login_that_expires_first() -> None:
    world = at_version(6)
    for number in range(3):
        assert issue(world, f"issued-{number}").changed
    log_in(world, "long", ttl_ms=2 * HOUR_MS)
    log_in(world, "other", "carol")
    for number in range(5):
        assert log_in(world, f"login-{number}").changed
    kept = {"issued-0", "issued-1", "issued-2", "long", "other", "login-3", "login-4"}
    assert set(world.state.tokens) == kept
    assert b"evict_access_token" in world.state.audit[-2]
    assert b"tokens/login-2" in world.state.audit[-2]
    assert issue(world, "issued-3").code == "QUOTA_EXCEEDED"
    world.do(c.RevokeToken(request(), "issued-0"))
    assert issue(world, "issued-3").changed, "logins take no room from issued tokens"


@pytest.mark.usefixtures("small_limits")
def test_at_the_total_limit_the_principal_with_most_logins_gives_way() -> None:
    world = at_version(6)
    for token_id in ("carol-0", "dave-0", "bob-0", "bob-1", "bob-2"):
        log_in(world, token_id, token_id[:-2])
    restarted = LedgerWorld(restore(snapshot(world.state)), world.time_ms)
    logins = [c.CreateToken(request(principal=name), name, name, HOUR_MS) for name in ("erin", "frank", "grace")]
    for command in logins[:2]:
        assert world.do(command).changed
    assert set(world.state.tokens) == {"carol-0", "dave-0", "bob-2", "erin", "frank"}
    world.do(logins[2])
    for command in logins:
        restarted.do(command)
    assert digest(restarted.state) == digest(world.state)
    assert issue(world, "issued", "heidi").changed


def log_in_pod(world, token_id, parent=""):
    pod = CertificateId("", "01", "pod", 0, (), "issuers/k8s")
    origin = {"options": TokenOptions(parent)} if parent else {"certificate": pod}
    return world.do(c.CreateToken(request(principal="pod"), token_id, "pod", HOUR_MS, **origin))


@pytest.mark.usefixtures("small_limits")
def test_replicas_of_a_workload_have_a_higher_limit(monkeypatch):
    monkeypatch.setattr(tokens, "MAX_PLATFORM_LOGINS", 4)
    world = at_version(10)
    for name in "abc":
        log_in_pod(world, name)
    log_in_pod(world, "child", "c")
    assert set(world.state.tokens) == {"a", "b", "c", "child"}
    log_in_pod(world, "d")
    assert set(world.state.tokens) == {"b", "c", "child", "d"}


def test_platform_token_takes_only_its_descendants_with_it():
    world = at_version(10)
    for name in ("a", "a1", "a2", "a11", "a12", "b", "b1"):
        assert log_in_pod(world, name, name[:-1]).changed
    world.do(c.RevokeToken(request(), "a12"))
    world.state = restore(snapshot(world.state))
    world.do(c.RevokeToken(request(), "a"))
    assert set(world.state.tokens) == {"b", "b1"}
    assert world.state.tokens.children == {"b": {"b1"}}


def test_forgotten_request_is_audited_but_not_remembered() -> None:
    world = at_version(6)
    command = c.CreateToken(replace(request("once"), forget=True), "t", "bob", 1_000)
    assert world.do(command).changed
    assert not world.state.requests
    assert b"once" in world.state.audit[-1]
    assert required_version(command) == 6


@pytest.mark.parametrize("limit", [{"max_ttl_ms": 1}, {"not_after_ms": 1}, {"ca": "ab"}])
def test_token_limits_need_version_6(limit: dict[str, object]) -> None:
    plain = c.CreateToken(request(), "t", "bob", 1_000)
    assert (required_version(plain), required_version(replace(plain, **limit))) == (5, 6)
