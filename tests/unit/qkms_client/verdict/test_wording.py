"""Nodes send sentences, which are shown as they are. Their messages keep the forms that released clients parse."""

import pytest

from qkms.access_patterns import check_key
from qkms.findings import CATALOGUE, Report, report_link
from qkms.sentences import Text, add_cause, add_setting
from qkms_client.verdict.judge import judge
from qkms_node.access.expiry_reports import MAX_PRINCIPALS, Ending, report_endings
from sdk_rigs.statuses import NOW
from sdk_rigs.verdicts import CALLER, at, send, three

PRINCIPAL = "external:CN=Müller, O=A; B"


def show(*findings):
    """Returns the texts for the findings of n1, n2 and so on. "So" stands for the consequence."""
    responses = three()
    for node, own in zip(list(responses), findings, strict=False):
        responses = at(node, responses, findings=own)
    shown = judge(responses, NOW, CALLER).findings
    return [each.message.replace(CATALOGUE[each.name].consequence, "So") for each in shown]


def report_ends(*principals, now_s=0):
    endings = (
        Ending(3 * 86_400 + n, each, f"certificate {n} of {each}", True) for n, each in enumerate(principals)
    )
    return send(*report_endings("client-certificate-expiring", endings, now_s))


@pytest.mark.parametrize(
    ("report", "message", "shown"),
    [
        (
            Report("reserved-permission", f"{PRINCIPAL} is not an operator"),
            f"{PRINCIPAL} is not an operator",
            f"{PRINCIPAL} is not an operator. So.",
        ),
        (
            report_link("link-down", "link a - b", add_cause("it fails", "refused", "check it"), "k"),
            "link a - b, standby KME k: it fails: refused; check it",
            "at the standby KME k of link a - b, it fails: refused. So. Check it.",
        ),
        (
            Report("root-waiting", add_cause("the root waits", "n2: KME k: down; it resumes")),
            "the root waits: n2: KME k: down; it resumes",
            'the root waits. So. The cause is "n2: KME k: down; it resumes".',
        ),
        (
            Report("access-pattern", add_setting("policies/p: rules[0].keys", check_key("a,b"))),
            "policies/p: rules[0].keys: 'a,b' matches no key; did you mean 'a' and 'b', each given separately?",
            "in rules[0].keys of policies/p, 'a,b' matches no key. So. "
            "Did you mean 'a' and 'b', each given separately?",
        ),
        (
            Report("access-pattern", add_setting("access.admin", Text("is empty", "node.toml needs one"))),
            "access.admin: is empty; node.toml needs one",
            "access.admin is empty. So. node.toml needs one.",
        ),
    ],
)
def test_a_finding_is_shown_as_its_node_has_written_it(report, message, shown):
    assert report == message
    assert show(send(report)) == [f"n1: {shown}"]


def test_two_alarms_at_both_ends_of_a_link_state_each_fact_once():
    texts = (Text("QBER is 26%", detail) for detail in ("keys are refused", "the baseline is 2%"))
    alarms = send(*(report_link("qber-high", "link a - b", text) for text in texts))
    expected = ["n1, n2: on link a - b, QBER is 26%. So. Keys are refused. The baseline is 2%."]
    assert show(alarms, alarms) == expected


def test_the_credentials_of_a_principal_are_merged_by_their_fields():
    own = [PRINCIPAL] * 5
    assert report_ends(*own)[0].message.endswith(" UTC; 2 more end later")
    [text] = show(report_ends(PRINCIPAL), report_ends(*own, now_s=3_600))
    assert text.startswith(
        f"n1, n2: certificate 0 of {PRINCIPAL} expires in 2 days, at 1970-01-04 00:00 UTC. So. "
    )
    assert text.count(PRINCIPAL) == 3
    assert text.endswith(" UTC. At least 2 more will expire later.")


def test_the_principals_that_no_finding_names_are_counted_once():
    names = [f"p{number}" for number in range(MAX_PRINCIPALS + 3)]
    *named, rest = show(report_ends(*names[:-1]), report_ends(*names))
    assert len(named) == MAX_PRINCIPALS
    assert rest == "n1, n2: the credentials of 3 more principals will also expire soon. So."


def test_a_failure_of_the_backups_is_one_finding():
    text = add_cause("backups fail", Text("the disk is full", "free space"))
    responses = three()
    for node in ("n1", "n2"):
        responses = at(node, responses, failures=send(Report("backup-failing", text)))
    [finding] = judge(responses, NOW, CALLER).findings
    assert finding.message.startswith("n1, n2: backups fail. If that lasts")
    assert finding.message.endswith(". The disk is full. Free space.")


def test_every_kind_has_a_remedy_and_no_chain():
    for kind in CATALOGUE.values():
        assert kind.remedy, kind.code
        assert not {":", ";"} & set(kind.title + kind.consequence + kind.remedy), kind.code
