"""No update widens access without saying so: it asks on a terminal, and refuses a script without --yes."""

import json
import re
import shlex
from dataclasses import replace
from itertools import product
from types import SimpleNamespace
from uuid import uuid4

import click
import pytest
from click.testing import CliRunner
from hypothesis import given
from hypothesis import strategies as st

from foreign_keys.issuers import Issuer
from one_node.access_node import name as name
from one_node.access_node import server as server
from qkms_client import Client, Grade, Rule
from qkms_client.cli.main import main
from qkms_client.codec.decode_access import encode_rules
from qkms_client.codec.decode_access import policy as decode_policy
from qkms_client.codec.validation import list_rule_problems
from qkms_client.widening.limits import compare_key
from qkms_client.widening.policies import compare_role, compare_rules
from qkms_node.access import policy
from qkms_node.api.approvals import access_changes
from qkms_node.api.convert import access_fields, access_messages
from qkms_node.ledger.access.records import PolicyRecord, RoleRecord
from qkms_node.service.restore.replay.narrowing import narrow_policy, narrow_role
from sdk_rigs.profile_files import write_profile

pytestmark = [pytest.mark.node, pytest.mark.slow]

ISSUER = (
    "issuer create N --url https://localhost:1 --audience qkms --claim owner=4711 --claim 'ref=v*' "
    "--principal spiffe://qkms.dev/service/N/{sub} --ttl 15m"
)
STATIC = f"{ISSUER} --jwks old.json"
PINNED = f"{ISSUER} --ca ca.pem"
ALLOW = "--allow 'crypto.*' --key 'pay.*'"
STRICT = f"policy create N {ALLOW} --deny crypto.decrypt"
ROLE = f"{STRICT}; policy create N-2 {ALLOW}; role create N --policy N --policy N-2 --principal a --principal b"
TENANT = "tenant create N --max-keys 5 --max-sessions 9 --principal a"
KEY = "keys create N --required-context tenant --max-staleness 10s"
RULES = "tenant create N --max-rotation-period 90d --require-label owner"
LABELLED = "keys create N --label a=1 --label b=2"
TRIMMED = "keys create N; keys rotate N; keys update N --min-decrypt-version 2"

# The commands to run first, the update, and a part of its warning. N stands for a new name.
WIDENING = [
    (STATIC, "issuer update N --claim environment=prod", "no longer requires owner=4711"),
    (STATIC, "issuer update N --claim owner=4711 --claim 'ref=*'", "accepts ref=*, where it required ref=v*"),
    (STATIC, "issuer update N --add-claim owner=1", "accepts owner=1"),
    (STATIC, "issuer update N --remove-claim owner", "no longer requires owner=4711"),
    (STATIC, "issuer update N --url https://localhost:2", "tokens of https://localhost:2"),
    (STATIC, "issuer update N --audience other", "audience other, in place of qkms"),
    (STATIC, "issuer update N --principal spiffe://qkms.dev/service/N", "roles of spiffe://qkms.dev/service/N,"),
    (STATIC, "issuer update N --ttl 1h", "last 1 hour, in place of 15 minutes"),
    (STATIC, "issuer update N --jwks new.json --ttl 15m", "trusts the given keys"),
    (STATIC, "issuer update N --jwks ''", "keys from discovery, in place of its stored keys"),
    (STATIC, "issuer update N --jwks-url https://localhost:1/k", "keys from https://localhost:1/k"),
    (PINNED, "issuer update N --ca ''", "all CAs of the system"),
    (STRICT, f"policy update N {ALLOW}", "drops or narrows its rule: deny crypto.decrypt on pay.*"),
    (
        f"policy create N {ALLOW}",
        "policy update N --allow 'crypto.*' --key '*'",
        "on *, in place of: allow crypto.* on pay.*",
    ),
    (f"policy create N {ALLOW} --context-key t", f"policy update N {ALLOW}", "(context t)"),
    (f"policy create N {ALLOW} --rate 60:5", f"policy update N {ALLOW} --rate 60:6", "(60/min, burst 5)"),
    ("policy create N --allow auth.login --rate 6:1", "policy update N --deny keys.get", "limit on auth.login"),
    (ROLE, "role update N --policy N-2 --principal a --principal b", "a, b this rule of policies/N: deny"),
    (ROLE, "role update N --policy N --policy N-2 --principal a", "to b this rule of policies/N: deny"),
    (ROLE, "role update N --policy N --policy N-2 --principal 'a*' --principal b", "gives policies/N to a*"),
    (ROLE, "role delete N", "a, b this rule of policies/N: deny"),
    (TENANT, "tenant update N --max-keys 5", "any number of sessions, in place of 9"),
    (TENANT, "tenant update N --max-keys 6 --max-sessions 9 --principal a", "6 keys, in place of 5"),
    (TENANT, "tenant update N --max-keys 5 --max-sessions 9 --principal b", "the sessions of a"),
    ("tenant create N --principal a", "tenant update N --max-keys 5", "the KMIP objects and the sessions of a"),
    (RULES, "tenant update N --max-rotation-period 91d", "91 days, in place of 90 days"),
    (RULES, "tenant update N --max-rotation-period 0", "keys that never rotate"),
    (RULES, "tenant update N --require-label team", "no longer requires the label owner"),
    (RULES, "tenant update N --clear-required-labels", "no longer requires the label owner"),
    (LABELLED, "keys update N --label a=3", "loses the label b=2"),
    (LABELLED, "keys update N --clear-labels", "loses the label a=1"),
    (KEY, "keys update N --required-context table", "no longer requires tenant in the context"),
    (KEY, "keys update N --clear-required-context", "no longer requires tenant in the context"),
    (KEY, "keys update N --max-staleness 1m", "without a quorum for 1 minute, in place of 10 seconds"),
    (TRIMMED, "keys update N --min-decrypt-version 0", "lets versions before 2 decrypt again"),
]
NARROWING = [
    (STATIC, "issuer update N --add-claim environment=prod"),
    (STATIC, "issuer update N --remove-claim ref --add-claim 'ref=v1.*'"),
    (STATIC, "issuer update N --claim owner=4711 --claim ref=v1 --audience qkms --ttl 5m --jwks old.json"),
    (PINNED, "issuer update N --ca ca.pem --jwks '' --revoke-logins"),
    (STRICT, "policy update N --allow crypto.encrypt --key 'pay.*' --own-keys --deny 'crypto.d*'"),
    (ROLE, "role update N --policy policies/N --principal a --principal b"),
    (TENANT, "tenant update N --max-keys 4 --max-versions 7 --max-sessions 9 --principal '*'"),
    (RULES, "tenant update N --max-rotation-period 30d --require-label owner --require-label team"),
    (RULES, "tenant update N --max-keys 5"),
    (LABELLED, "keys update N --label a=3 --label b=2"),
    (LABELLED, "keys update N --add-label c=3 --remove-label a"),
    (KEY, "keys update N --required-context tenant --required-context table --max-staleness 0"),
]


@pytest.fixture
def qkms(server, tmp_path, monkeypatch, name):
    """Runs command lines, and returns the last result. With an `answer`, there is a terminal."""
    monkeypatch.chdir(tmp_path)
    for file in ("old.json", "new.json"):
        (tmp_path / file).write_text(json.dumps(Issuer().jwk))
    (tmp_path / "ca.pem").write_text(server.profile("operator").ca.read_text())

    def run(lines, answer=None, caller="operator", code=0):
        profile = write_profile(server.profile(caller), tmp_path / "profile.toml")
        monkeypatch.setattr("qkms_client.cli.asking.confirmation.is_interactive", lambda: answer is not None)
        for line in lines.replace("N", name).split("; "):
            done = CliRunner().invoke(main, shlex.split(line), input=answer, env={"QKMS_PROFILE": str(profile)})
            assert done.exit_code == code, done.output
        return done

    return run


def read_etag(qkms, update):
    return json.loads(qkms(f"{update.split()[0]} get N --json").stdout)["etag"]


@pytest.mark.parametrize(("before", "update", "warning"), WIDENING, ids=[each[1] for each in WIDENING])
def test_a_widening_update_asks_on_a_terminal_and_refuses_a_script(qkms, name, before, update, warning):
    qkms(before)
    etag = read_etag(qkms, update)
    warning = warning.replace("N", name)
    declined = qkms(update, answer="n\n", code=2)
    assert warning in declined.stderr
    refused = qkms(update, code=2)
    assert warning in refused.stderr
    assert "give --yes" in refused.stderr
    assert read_etag(qkms, update) == etag
    repeatable = f"{update} --json --request-id {uuid4()}"
    first, second = qkms(f"{repeatable} --yes"), qkms(repeatable, answer="")
    assert first.stderr.count(warning) == 1
    assert json.loads(first.stdout) | {"replayed": True} == {"replayed": True} | json.loads(second.stdout)
    assert "with this change" not in second.stderr


@pytest.mark.parametrize(("before", "update"), NARROWING, ids=[each[1] for each in NARROWING])
def test_other_updates_neither_ask_nor_warn(qkms, before, update):
    qkms(before)
    assert not qkms(update, answer="").stderr


@pytest.mark.parametrize(("option", "answer"), [("", "y\n"), ("--yes", "")])
def test_an_accepted_update_replaces_all_claims(qkms, option, answer):
    qkms(STATIC)
    assert "--add-claim keeps the others" in qkms(f"issuer update N --claim a=b {option}", answer).stderr
    assert json.loads(qkms("issuer get N --json").stdout)["claims"] == {"a": ["b"]}


def test_a_change_during_the_question_is_asked_about_too(qkms, server, name, monkeypatch):
    qkms(STATIC)
    answers = [False, True]

    def answer(*_, **__):
        with Client(server.profile("operator")) as colleague:
            colleague.update_issuer(name, add_claims={"environment": "prod"})
        return answers.pop()

    monkeypatch.setattr(click, "confirm", answer)
    declined = qkms("issuer update N --claim owner=4711", answer="", code=2)
    assert "no longer requires environment=prod" in declined.stderr
    assert len(json.loads(qkms("issuer get N --json").stdout)["claims"]) == 3


def test_a_replay_keeps_a_later_change_and_says_so(qkms):
    update = f"issuer update N --claim a=b --yes --request-id {uuid4()}"
    qkms(f"{STATIC}; {update}; issuer update N --add-claim c=d")
    assert "nothing changed now" in qkms(update).stderr
    assert json.loads(qkms("issuer get N --json").stdout)["claims"] == {"a": ["b"], "c": ["d"]}


def test_a_caller_who_cannot_read_needs_yes(qkms):
    qkms(f"{STATIC}; policy create N --allow issuers.update")
    qkms("role create N --policy N --principal spiffe://qkms.dev/service/report")
    assert "cannot be shown" in qkms("issuer update N --claim a=b", caller="report", code=2).stderr
    qkms("issuer update N --claim a=b --yes; issuer update N --add-claim c=d --yes", caller="report")
    assert json.loads(qkms("issuer get N --json").stdout)["claims"] == {"a": ["b"], "c": ["d"]}


def test_a_job_refreshes_an_issuers_keys_without_yes(qkms):
    qkms(STATIC)
    qkms("issuer update N --jwks new.json", answer="n\n", code=2)
    assert "trusts the given keys" in qkms("issuer update N --jwks new.json").stderr


def test_a_deny_for_a_mistyped_principal_needs_yes(qkms):
    qkms(f"{STRICT}; policy create N-2 {ALLOW}")
    for principal in ("service/report", "a,b"):
        assert "denies may miss" in qkms(f"role create N --policy N --principal {principal}", code=2).stderr
    qkms("role create N --policy N --principal 'Doe, J.' --yes; role create N-2 --policy N-2 --principal a,b")


def test_keys_that_could_belong_to_the_allow_or_the_deny_are_refused(qkms):
    refused = qkms("policy create N --allow 'crypto.*' --key a --deny crypto.decrypt --key b", code=2)
    assert "--file" in refused.stderr


def test_a_pattern_that_restricts_nothing_needs_yes(qkms):
    qkms(STATIC)
    assert "still accepts ref=v*" in qkms("issuer update N --add-claim ref=v1", code=2).stderr
    assert "not both" in qkms("issuer update N --claim a=b --add-claim c=d", code=2).stderr


@pytest.mark.parametrize("text", ["[]", '{"keys": 1}', '{"keys": [1]}', '{"n": []}', "[" * 30_000], ids=range(5))
def test_malformed_keys_are_left_to_the_node(qkms, tmp_path, text):
    qkms(STATIC)
    (tmp_path / "new.json").write_text(text)
    assert "INVALID_FIELD: --jwks" in qkms("issuer update N --jwks new.json --yes", code=3).stderr


def test_a_weaker_grade_or_qber_limit_is_reported(server, name):
    with Client(server.profile("operator")) as client:
        key = replace(client.create_key(name), required_grade=Grade.QKD, max_qber=0.05)
    assert not list(compare_key(key, {"required_grade": Grade.QKD_PQC, "max_qber": 0.04}))
    assert list(compare_key(key, {"required_grade": Grade.PQC, "max_qber": 0})) == [
        "requires the grade PQC, in place of QKD",
        "accepts any QBER, in place of 0.05",
    ]


def _some(*values, least=0):
    return st.lists(st.sampled_from(values), min_size=least, max_size=2, unique=True).map(tuple)


_ACTIONS = _some(
    "*", "crypto.*", "crypto.encrypt", "crypto.encrypt_raw", "*.encrypt", "crypto.random", "backup.save", least=1
)
_KEYS = _some("*", "**", "a*", "A*", "ab", "a:*", "*b", least=1)
_RULES = st.lists(
    st.builds(Rule, _ACTIONS, _KEYS, st.just(False))
    | st.builds(Rule, _ACTIONS, _KEYS)
    | st.builds(
        Rule,
        _ACTIONS,
        _KEYS,
        context_keys=_some("t"),
        grades=_some(Grade.PQC, Grade.QKD),
        own_keys=st.booleans(),
        creators=_some("x", "*"),
    ),
    max_size=2,
)
_CALLS = [
    *(policy.Call("p", action) for action in ("crypto.random", "backup.save_to_recovery_key", "auth.login")),
    *(
        policy.Call("p", *each)
        for each in product(
            ("crypto.encrypt", "crypto.sign"),
            ("a", "ab", "Ab", "a:b", "c:d"),
            (frozenset(), frozenset("t")),
            (1, 2),
            "pxy",
        )
    ),
]


def _list_allowed(rules):
    stored = policy.Rules(
        tuple(
            policy.Rule(
                "", ("*",), r.actions, r.keys, r.allow, r.context_keys, r.grades, None, r.own_keys, r.creators
            )
            for r in rules
        )
    )
    return {call for call in _CALLS if policy.decide(stored, call).allowed}


@given(_RULES, _RULES, _RULES)
def test_a_policy_that_allows_another_call_is_reported(kept, dropped, added):
    for old, new in ((kept + dropped, kept + added), (dropped, added)):
        assert list(compare_rules(old, new)) or _list_allowed(new) <= _list_allowed(old)
    assert not list(compare_rules(kept, kept[::-1]))


def _store(rules):
    return PolicyRecord("p", "", access_fields.rules(encode_rules(rules)) if rules else (), 0, 0, 0)


def _load(record):
    return decode_policy(access_messages.policy(record, warnings=()), None).rules


_VALID = _RULES.map(lambda rules: [each for each in rules if not any(list_rule_problems(each))])


@given(_VALID, _VALID)
def test_the_command_a_restore_and_an_approver_agree_on_what_widens(old, new):
    def gains(before, after):
        return any(each.startswith("gains") for each in compare_rules(_load(before), _load(after)))

    old, new = _store(old), _store(new)
    narrowed = narrow_policy(old, new)
    assert not gains(old, narrowed)
    assert gains(narrowed, new) == gains(old, new)
    shown = list(access_changes.compare_policy(SimpleNamespace(policies={"p": old}, roles={}), "p", new.rules))
    if any(compare_rules(_load(old), _load(new))):
        assert any(line.startswith(("this ADDS: allow", "this REMOVES: deny")) for line in shown)


_POLICIES = {
    "allows": _store([Rule(("keys.get",), ("a",))]),
    "also-allows": _store([Rule(("keys.get",), ("b",))]),
    "denies": _store([Rule(("keys.get",), ("a",), allow=False)]),
}
_ROLES = st.builds(
    lambda principals, policies: RoleRecord("r", "", tuple(principals), tuple(policies), 0, 0, 0),
    _some("a", "ab", "a*", "*b", "*", least=1),
    _some(*_POLICIES, least=1),
)


@given(_ROLES, _ROLES)
def test_the_command_a_restore_and_an_approver_agree_on_what_widens_a_role(old, new):
    def compare(before, after):
        names = [f"policies/{each}" for each in before.policies]
        rules = {f"policies/{name}": _load(each) for name, each in _POLICIES.items()}
        return list(compare_role(before.principals, names, after.principals, after.policies, rules.get))

    def gives(before, after):
        return any(each.startswith("gives") for each in compare(before, after))

    narrowed, _ = narrow_role(old, new, _POLICIES)
    assert not gives(old, narrowed)
    assert gives(narrowed, new) == gives(old, new)
    state = SimpleNamespace(policies=_POLICIES, roles={"r": old})
    shown = "\n".join(access_changes.compare_role(state, "r", new.principals, new.policies))
    if compare(old, new):
        assert re.search("this ADDS for .*: allow|this REMOVES from .*: deny", shown)


def test_single_principals_are_added_and_removed_without_yes(qkms):
    qkms(ROLE)
    for _ in range(2):
        assert not qkms("role update N --add-principal c").stderr
    removed = qkms("role update N --remove-principal b --json")
    assert json.loads(removed.stdout)["principals"] == ["a", "c"]
    assert "no longer applies to b this rule" in removed.stderr
    assert "does not have b" in qkms("role update N --remove-principal b", code=2).stderr
    assert "still cover a" in qkms("role update N --remove-principal a --add-principal 'a*'", code=2).stderr
    qkms("role update N --add-principal d --policy N; role update N --principal a", code=2)


def test_a_key_is_not_called_removed_while_another_rule_allows_it(qkms, server, name):
    with server.client("operator") as admin:
        admin.create_policy(name, [Rule(("crypto.encrypt",), ("a", "b")), Rule(("crypto.decrypt",), ("*",))])
    assert "would still cover a" in qkms("policy update N --remove-key a", code=2).stderr


def test_an_added_key_gets_the_denies_of_the_others(qkms):
    qkms("policy create N --allow 'keys.*' --deny keys.enable --key a; policy update N --add-key B")
    rules = json.loads(qkms("policy update N --remove-key a --json").stdout)["rules"]
    assert [each["keys"] for each in rules] == [["B"], ["a", "b"]]
    qkms("policy update N --remove-key B; policy update N --add-key c --allow keys.get", code=2)
    qkms("policy create N-2 --allow keys.get --key '*'")
    assert "no single list of keys" in qkms("policy update N-2 --add-key c", code=2).stderr
