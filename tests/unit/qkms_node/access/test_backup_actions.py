"""`backup.save_to_recovery_key` is a part of `backup.save`: rules that do not name it keep their meaning."""

import pytest

from qkms.access_patterns import check_action
from qkms_node.access.policy import Call, Rule, Rules, decide, explain

NARROW = "backup.save_to_recovery_key"


@pytest.mark.parametrize(
    ("allow", "deny", "any_key", "recovery_key"),
    [
        (NARROW, "", False, True),
        ("backup.save", "", True, True),
        ("backup.*", "", True, True),
        ("*.save", "", True, True),
        ("*", "backup.save", False, False),
        ("backup.*", "*.save", False, False),
        (NARROW, "backup.save", False, False),
        ("backup.save", NARROW, True, False),
        ("*_key", "", False, False),
        ("backup.save", "*recovery*", True, True),
    ],
)
def test_rules_keep_their_meaning(allow, deny, any_key, recovery_key):
    rules = Rules((Rule("allow", ("cron",), (allow,)), Rule("deny", ("cron",), (deny,), allow=False)))
    assert decide(rules, Call("cron", "backup.save")).allowed == any_key
    explanation = explain(rules, Call("cron", NARROW))
    assert explanation.decision.allowed == recovery_key
    assert [each.rule for each in explanation.considered if not each.mismatch][-1:] in (
        [explanation.decision.rule],
        [],
    )


def test_a_wildcard_that_would_match_only_the_part_is_refused():
    assert not check_action(NARROW)
    assert f"did you mean {NARROW!r}" in check_action("backup.save_to_recovery*")
