"""`keys usage`, `audit busiest`, and the audit's view of changes, against a real node."""

import json
import sys
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from one_node.operator_commands import qkms as qkms
from one_node.operator_commands import server as server
from qkms.base64_text import decode_url_safe
from qkms_client import AuditChain, Client, Rule, errors
from qkms_client.cli.audit import printing as audit_printing
from qkms_client.cli.commands.keys.usage import LastUseColumn
from qkms_client.descriptions.usage import describe_last_use
from qkms_client.flows.audit import usage as flows
from qkms_client.flows.crypto import lease_book
from qkms_client.testing import MemoryServer
from qkms_client.types.usage import Coverage, LastUses
from qkms_node.api.handlers import usage as handlers
from qkms_node.audit.refusals import ONE_BY_ONE
from qkms_node.errors import InvalidField
from qkms_node.ledger.access import audit_detail
from qkms_node.service.audit import usage as service
from qkms_node.service.audit.usage_counter import UsageCounter

pytestmark = pytest.mark.slow


@pytest.fixture
def admin(server):
    with Client(server.profile("operator")) as client:
        yield client


@pytest.fixture
def used(server, admin):
    """The service `shop` has encrypted with both versions of `pay`, and decrypted twice with the first."""
    with Client(server.profile("shop")) as shop:
        admin.create_key("pay")
        old = shop.encrypt("pay", b"data").ciphertext
        admin.rotate_key("pay")
        shop.encrypt("pay", b"data")
        for _ in range(2):
            shop.decrypt("pay", old)
    admin.create_key("idle")


def list_rows(result):
    return [line.split()[:6] for line in result.stdout.splitlines()[1:]]


def test_usage_of_a_version_of_a_principal_and_of_a_prefix(qkms, used):
    result = qkms("keys", "usage", "pay", "1")
    [decrypt, encrypt] = list_rows(result)
    assert decrypt[2].endswith("/shop")
    assert decrypt[3:] == ["CryptoService/Decrypt", "2", "0"]
    assert encrypt[:2] == ["pay", "1"]
    assert "qkms: counted since 20" in result.stderr
    assert len(list_rows(qkms("keys", "usage", "--principal", "*/shop"))) == 3
    assert list_rows(qkms("keys", "usage", "--prefix", "i")) == []
    found = json.loads(qkms("keys", "usage", "idle", "--json").stdout)
    assert found["uses"] == []
    assert found["coverage"]["complete_since"] == found["coverage"]["members"][0]["since"]


def test_a_mistake_does_not_look_unused(qkms, used):
    assert "there is no key keys/pya" in qkms("keys", "usage", "pya", code=3).stderr
    assert "there is no key version" in qkms("keys", "usage", "pay", "3", code=3).stderr
    assert "must match a whole name" in qkms("keys", "usage", "--principal", "shop").stderr
    assert "check the principal" in qkms("keys", "usage", "--principal", "spiffe://qkms.dev/service/shpo").stderr
    for command in ("usage", "list"):
        for prefix in ("pay*", "keys/pay"):
            assert "plain beginning" in qkms("keys", command, "--prefix", prefix, code=2).stderr
    assert "stopped at --limit 2" in qkms("keys", "usage", "--limit", "2").stderr


@pytest.mark.parametrize("position", ["{", "[]", '["pay", -1, "", ""]', f'["pay", {2**70}, "", ""]'])
def test_a_forged_page_token_is_refused(position):
    with pytest.raises(InvalidField, match="page_token"):
        handlers._parse_position(position)


def test_pages_add_up(admin, used, monkeypatch):
    whole = admin.key_usage().uses
    monkeypatch.setattr(flows, "_PAGE", 1)
    assert admin.key_usage().uses == whole
    assert admin.last_uses(["idle", "pay"]).times == {"idle": None, "pay": max(each.last_time for each in whole)}
    assert admin.key_usage(since=whole[0].last_time + timedelta(hours=1)).uses == ()


def test_a_problem_of_any_page_is_one_of_the_result(admin, used, monkeypatch):
    read = UsageCounter.read

    def recount_once(*arguments):
        monkeypatch.setattr(UsageCounter, "read", read)
        result, coverage = read(*arguments)
        return result, replace(coverage, problem="it is still counting")

    for module, name in ((service, "ROWS_AT_ONCE"), (flows, "_PAGE")):
        monkeypatch.setattr(module, name, 1)
        monkeypatch.setattr(UsageCounter, "read", recount_once)
        assert "still counting" in admin.key_usage().coverage.unknown[0]
    monkeypatch.setattr(UsageCounter, "read", recount_once)
    assert admin.last_uses(["pay", "idle"]).coverage.complete_since is None


def test_a_page_ends_after_a_bounded_scan_and_its_token_names_no_foreign_key(monkeypatch):
    monkeypatch.setattr(service, "ROWS_AT_ONCE", 1)
    monkeypatch.setattr(service, "READS_PER_PAGE", 2)
    tokens = []
    make_token = handlers.paging.token
    monkeypatch.setattr(handlers.paging, "token", lambda *given: tokens.append(make_token(*given)) or tokens[-1])
    rules = [Rule(actions=["keys.create", "crypto.*"], keys=["*"]), Rule(actions=["keys.usage"], keys=["pay.*"])]
    with MemoryServer(rules) as server, server.client("payments") as kms:
        for key in (*(f"other.{number}" for number in range(6)), "pay.cards"):
            kms.encrypt(kms.create_key(key), b"data")
        assert [each.key_id for each in kms.key_usage().uses] == ["pay.cards"]
    assert len(tokens) == 3
    assert not any(b"other." in decode_url_safe(token) for token in tokens)


def test_a_job_is_listed_for_every_key_that_refuses_it(server, admin):
    keys = [admin.create_key(f"key-{number}") for number in range(ONE_BY_ONE + 5)]
    with Client(server.profile("job")) as job:
        for key in keys:
            old = admin.encrypt(key, b"data")
            admin.rotate_key(key)
            admin.update_key(key, min_decrypt_version=2)
            with pytest.raises(errors.VersionTooOld):
                job.decrypt(key, old)
    assert [each.failed for each in admin.key_usage(principal="*/job").uses] == [1] * len(keys)


def test_ended_and_evicted_leases_report_their_uses_without_counting_as_calls(server, admin, monkeypatch):
    monkeypatch.setattr(lease_book, "MAX_LEASES", 2)
    monkeypatch.setattr("qkms_client.sync.leasing.REPORT_S", 30)
    admin.create_key("pay", allow_leases=True)
    with Client(server.profile("shop")) as shop:
        for customer in "abc":
            shop.leased_key("pay").encrypt(b"data", context={"customer": customer})
        admin.rotate_key("pay")
        admin.disable_version("pay", 1)
    assert [(each.calls, each.failed) for each in admin.key_usage("pay", 1).uses] == [(3, 0)]
    records = admin.query_audit(AuditChain.CALLS, method="*LeaseKey")
    assert sum(each.encrypted for each in records) == 3


def test_a_refused_renewal_is_no_call_for_the_version(server, admin, monkeypatch):
    monkeypatch.setattr(lease_book, "RENEW_SHARE", 0)
    for key in ("pay", "other"):
        admin.create_key(key, allow_leases=True)
    with Client(server.profile("shop")) as shop:
        for _ in range(2):
            shop.leased_key("pay").encrypt(b"data")
        admin.disable_version("pay", 1)
        shop.leased_key("other").encrypt(b"data")
        shop._wait_for_background(30)
    assert list(admin.query_audit(AuditChain.CALLS, code="VERSION_DISABLED"))
    assert [each.failed for each in admin.key_usage("pay").uses] == [0]


@pytest.mark.parametrize("command", ["retire", "destroy"])
def test_retire_and_destroy_name_recent_callers(qkms, used, command):
    assert "/shop CryptoService/Decrypt, last at 20" in qkms("keys", command, "pay", "1").stderr
    qkms("keys", "rotate", "idle")
    assert "no call has used version 1 since 20" in qkms("keys", command, "idle", "1").stderr


def test_a_higher_minimum_names_whom_it_cuts_off(qkms, used):
    assert "/shop CryptoService/Decrypt" in qkms("keys", "update", "pay", "--min-decrypt-version", "2").stderr
    assert not qkms("keys", "update", "pay", "--min-decrypt-version", "2").stderr
    qkms("keys", "disable", "pay", "1")
    assert "--min-decrypt-version 1" in qkms("keys", "enable", "pay", "1").stderr
    for _ in range(2):
        qkms("keys", "rotate", "idle")
    warning = qkms("keys", "update", "idle", "--min-decrypt-version", "3").stderr
    assert "no call has used a version from 1 to 2" in warning


def test_a_changed_key_is_shown_like_any_other(qkms, used):
    for change in (("update", "pay", "--allow-leases", "--yes"), ("disable", "pay"), ("enable", "pay")):
        assert qkms("keys", *change).stdout == qkms("keys", "get", "pay").stdout


def test_a_permission_for_some_keys_does_not_pass_for_all():
    with (
        MemoryServer([Rule(actions=["keys.usage"], keys=["pay.*"])]) as server,
        server.client("auditor") as auditor,
    ):
        omits = [auditor.key_usage(prefix=prefix).may_omit_keys for prefix in ("", "shop.", "pay.", "pay.a")]
    assert omits == [True, True, False, False]


def test_a_deny_of_some_keys_is_reported_wherever_it_may_hide_one():
    rules = [
        Rule(actions=["*"], keys=("*",)),
        Rule(actions=["keys.*"], keys=["pay.card*", "hr"], allow=False),
        Rule(actions=["crypto.*"], keys=["shop.*"], allow=False),
    ]
    with MemoryServer(rules) as server, server.client("auditor") as auditor:
        prefixes = ("", "Pay.", "pay.cards", "pay.cash", "hr", "hr.", "shop.")
        omits = [prefix for prefix in prefixes if auditor.key_usage(prefix=prefix).may_omit_keys]
    assert omits == ["", "Pay.", "pay.cards", "hr"]


def test_the_busiest_principal(qkms, used):
    [[principal, *rest]] = list_rows(qkms("audit", "busiest", "--method", "decrypt"))
    assert principal.endswith("/shop")
    assert rest == ["CryptoService/Decrypt", "2", "0"]


def test_the_table_shows_what_changed(qkms, admin):
    admin.create_key("pay", exportable=True)
    admin.update_key("pay", labels={"owner": "x"})
    created, updated = qkms("audit", "query", "mutations", "--resource", "pay").stdout.splitlines()[1:]
    assert "exportable=true" in created
    assert updated.endswith('labels={"owner":"x"}')


def test_a_long_table_has_one_heading_and_every_record(qkms, used, monkeypatch):
    monkeypatch.setattr(audit_printing, "ROWS_AT_ONCE", 2)
    lines = qkms("audit", "query", "calls", "--method", "CryptoService/*").stdout.splitlines()
    assert ["NUMBER" in line for line in lines] == [True, False, False, False, False]


@pytest.mark.parametrize("rule_count", [2, 64])
def test_a_large_policy_has_all_its_rules(qkms, admin, rule_count, tmp_path):
    keys = [tuple(f"{rule}-{number}-{'k' * 200}" for number in range(32)) for rule in range(rule_count)]
    admin.create_policy("large", [Rule(("keys.get",), each) for each in keys])
    record, *parts = admin.search_audit(AuditChain.MUTATIONS, resource="policies/large").records
    detail = json.loads("".join(each.detail["text"] for each in parts)) if parts else record.detail
    assert [tuple(rule["keys"]) for rule in detail["rules"]] == keys
    assert max(len(each.line) for each in (record, *parts)) < audit_detail.MAX_BYTES + 8 * 1024
    qkms("audit", "verify")


def test_keys_list_shows_the_last_use_in_every_format(qkms, used, monkeypatch):
    monkeypatch.setattr(sys.modules[LastUseColumn.__module__], "KEYS_AT_ONCE", 1)
    idle, pay = json.loads(qkms("keys", "list", "--last-use", "--json").stdout)
    assert idle["last_use"] == "never"
    assert datetime.fromisoformat(pay["last_use"]).year > 2000
    for flags in ((), ("--csv",)):
        heading, first, second = qkms("keys", "list", "--last-use", *flags).stdout.splitlines()
        assert heading.lower().endswith("last use")
        assert first.endswith("never")
        assert second.endswith(pay["last_use"])


@pytest.mark.parametrize(
    ("days", "since_days", "text"),
    [
        ({"pay": 2}, 1, "2100-01-03 00:00:00"),
        ({"pay": 2}, 3, "2100-01-03 00:00:00 or later"),
        ({"pay": 2}, None, "2100-01-03 00:00:00 or later"),
        ({"pay": None}, 1, "not since 2100-01-02 00:00:00"),
        ({"pay": None}, None, "unknown"),
        ({}, 1, "unknown"),
    ],
)
def test_an_unknown_last_use_never_looks_unused(admin, days, since_days, text):
    def to_time(count):
        return count and datetime(2100, 1, 1, tzinfo=UTC) + timedelta(days=count)

    uses = LastUses(
        {key: to_time(count) for key, count in days.items()}, Coverage(to_time(since_days), (), (), {})
    )
    admin.create_key("pay")
    assert describe_last_use(admin.get_key("pay"), uses) == text


def test_a_file_that_is_no_certificate_is_refused(qkms, server, tmp_path):
    path = tmp_path / "stolen.pem"
    assert "cannot read" in qkms("audit", "query", "calls", "--credential", str(path), code=2).stderr
    path.write_text("text")
    assert "has no certificate" in qkms("audit", "query", "calls", "--credential", str(path), code=2).stderr
    authority = str(server.profile("shop").ca)
    assert "only those of CAs" in qkms("audit", "query", "calls", "--credential", authority, code=2).stderr


def test_a_search_for_a_credential_names_what_it_misses(qkms, server, used):
    profile = server.profile("thief")
    with Client(profile) as thief:
        token = thief.create_token("spiffe://qkms.dev/service/thief", ttl=timedelta(hours=1))
        grant = thief.create_grant(
            "spiffe://qkms.dev/service/shop", actions=["crypto.decrypt"], keys=["pay"], ttl=timedelta(hours=1)
        )
    later = f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%S.%fZ}"
    warnings = qkms("audit", "query", "calls", "--credential", str(profile.certificate), "--start", later).stderr
    assert f"created {token.record.name}; " in warnings
    assert f"created {grant.name}; " in warnings
    assert "check the credential" in qkms("audit", "query", "calls", "--credential", "AB" * 19).stderr
