"""The texts of nodes become sentences."""

import pytest

from qkms.findings import CATALOGUE
from qkms_client.verdict.wording import describe_classical_parts, join_causes, write_sentences


@pytest.mark.parametrize(
    ("text", "sentences"),
    [
        (
            "the next root epoch waits for site b: node-2: KME kme-a: the link is down; keys resume later",
            "the next root epoch waits for site b. So. For node-2, at KME kme-a, the link is down. "
            "Keys resume later.",
        ),
        (
            "link a - b: the KME returns no link status: status failed: connection refused",
            "on link a - b, the KME returns no link status. Status failed: connection refused. So.",
        ),
        (
            "policies/p: rules[0].keys: 'a; b: c. d' matches no key; did you mean 'a'?",
            "in rules[0].keys of policies/p, 'a; b: c. d' matches no key. So. Did you mean 'a'?",
        ),
        ("its stock is used up: has no key", "its stock is used up. So. It has no key."),
        ("ci is open; run: qkms issuer update ci", "ci is open. So. Run `qkms issuer update ci`."),
        ("access.admin: is empty; name one", "access.admin is empty. So. Name one."),
        (
            "backups fail: /mnt/b: Permission denied",
            'backups fail. So. The error at /mnt/b is "Permission denied".',
        ),
        ("it waits; alpha is down; qkms links says why", "it waits. So. alpha is down. qkms links says why."),
        ("it hangs (at [::1]:9101; twice); run `a; b`", "it hangs (at [::1]:9101; twice). So. Run `a; b`."),
    ],
)
def test_a_chain_becomes_sentences_without_changing_a_name_or_a_quotation(text, sentences):
    assert write_sentences(text, "So", ["node-2", "alpha"]) == sentences


def test_two_alarms_at_both_ends_of_a_link_state_each_fact_once():
    alarms = "link a - b: QBER is 26%; keys are refused", "link a - b: QBER is 26%; the baseline is 2%"
    joined = join_causes("link a - b", [(node, alarm) for node in "ab" for alarm in alarms])
    assert joined == "link a - b: QBER is 26%; keys are refused; the baseline is 2%"


def test_the_classical_parts_of_all_nodes_form_one_sentence():
    own = "still classical: the cluster's CA"
    exchange = "the key exchange with KME k (x25519)"
    assert describe_classical_parts([own, f"{own}; {exchange}, so a recording later yields its QKD keys"]) == (
        f"only classical cryptography protects the cluster's CA and {exchange}. "
        "A recording of the connection to such a KME would then reveal its QKD keys"
    )


def test_every_kind_has_a_remedy_and_no_chain():
    for kind in CATALOGUE.values():
        assert kind.remedy, kind.code
        assert not {":", ";"} & set(kind.title + kind.consequence + kind.remedy), kind.code
