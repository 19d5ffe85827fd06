"""A restore never brings back logins or settings of an issuer that the audit log shows as withdrawn."""

import pytest

from ledger_models.issuers import settings, token_of
from ledgers.audit_replay import begin, catch_up, save, texts
from ledgers.ledger_world import HOUR_MS, request
from qkms_node.ledger import commands as c


def restore_after(*commands):
    world = begin(10)
    world.do(c.CreateIssuer(request(), "ci", settings()))
    world.do(token_of("ci", "0" * 32))
    backup = save(world)
    before = backup.issuers["ci"]
    for command in commands:
        assert not world.do(command).code
    return before, *catch_up(backup, world)


def update(revoke_logins=False, **changes):
    return c.UpdateIssuer(request(), "ci", 0, c.IssuerChanges(**changes), revoke_logins)


def test_a_deleted_issuer_stays_deleted_with_its_tokens():
    _, restored, findings = restore_after(c.DeleteIssuer(request(), "ci", 0))
    assert not restored.issuers
    assert not restored.tokens
    assert (list(texts(findings.applied)), findings.lost) == (["issuers/ci"], [])


def test_revoked_logins_stay_revoked():
    before, restored, findings = restore_after(update(revoke_logins=True), update(description="later"))
    assert "logins ended" in texts(findings.applied)["issuers/ci"]
    assert restored.issuers["ci"].generation > before.generation
    assert not restored.tokens


@pytest.mark.parametrize("between", [(0, 0), (1, 0), (1, 3), (2, 0, 0)])
def test_no_generation_of_the_lost_cluster_is_used_again(between):
    world = begin(10)
    revoked = set()
    world.do(c.CreateIssuer(request(), "ci", settings()))
    backup = save(world)
    for count in between:
        for _ in range(count):
            world.do(update(description="another revision"))
        revoked.add(world.state.issuers["ci"].generation)
        world.do(update(revoke_logins=True))
    assert catch_up(backup, world)[0].issuers["ci"].generation > max(revoked)


def test_a_shorter_lifetime_is_applied_and_keeps_the_logins():
    before, restored, findings = restore_after(update(ttl_ms=60_000, description="ours"))
    assert restored.issuers["ci"].settings == settings(ttl_ms=60_000, description="ours")
    assert restored.issuers["ci"].generation == before.generation
    assert restored.tokens
    assert not findings.lost


@pytest.mark.parametrize(
    "changes",
    [{"jwks": "other keys"}, {"claims": {"sub": ("one",)}}, {"ttl_ms": 2 * HOUR_MS}, {"jwks": "x" * 9_000}],
    ids=["keys", "claims", "longer", "too large for the log"],
)
def test_an_issuer_with_other_changes_must_be_created_again(changes):
    _, restored, findings = restore_after(update(**changes), update(description="later"))
    assert not restored.issuers
    assert "create it again" in texts(findings.lost)["issuers/ci"]


def test_a_new_issuer_is_not_taken_from_the_log():
    _, restored, findings = restore_after(c.CreateIssuer(request(), "new", settings()))
    assert list(restored.issuers) == ["ci"]
    assert list(texts(findings.lost)) == ["issuers/new"]
