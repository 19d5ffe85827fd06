"""One cause gives one finding on the screen, with advice that fits the cause."""

from dataclasses import replace

import pytest

from qkms.findings import CATALOGUE, Report, name_link, report_link
from qkms_client.verdict.judge import Level, judge
from sdk_rigs.statuses import NOW, DescribedNode, change, respond
from sdk_rigs.verdicts import CALLER, at, describe_link, everywhere, send, three

SITES = {"e1": "east", "w1": "west", "w2": "west"}


def report_down(node, peer):
    return report_link("link-down", name_link(node, peer), "the link is down")


def cut_fibre(*, has_raft=True, link_keys="prefer_qkd"):
    """Without Raft, the site east is also cut off from the quorum."""
    states = {"w1": "up", "w2": "up", "e1": "up" if has_raft else "lagging"}
    responses = respond([DescribedNode(node, SITES[node], state=state) for node, state in states.items()])
    for node, status in responses.items():
        far = [peer for peer in SITES if SITES[peer] != SITES[node]]
        responses[node] = change(
            status,
            findings=send(*(report_down(node, peer) for peer in far)),
            members=tuple(replace(each, connected=has_raft or each.id not in far) for each in status.members),
            settings={"raft.link_keys": link_keys},
        )
    return responses


def test_a_link_between_two_sites_is_one_finding_for_a_person_and_one_for_each_pair_for_a_script():
    assert [each.subjects for each in judge(cut_fibre(), NOW, CALLER).findings] == [("e1", "w1"), ("e1", "w2")]
    [finding] = judge(cut_fibre(), NOW, CALLER, is_grouped=True).findings
    assert finding.message.startswith("e1, w1, w2: on link east - west, the link is down. Without ")


@pytest.mark.parametrize(("nodes", "level"), [(("e1", "w1"), Level.WARNING), (SITES, Level.OK)])
@pytest.mark.parametrize("is_grouped", [False, True])
def test_grouping_does_not_change_what_is_ignored(nodes, level, is_grouped):
    ignore = [f"link-down:{node}" for node in nodes]
    assert judge(cut_fibre(), NOW, CALLER, ignore=ignore, is_grouped=is_grouped).level is level


@pytest.mark.parametrize("link_keys", ["prefer_qkd", "require_qkd"])
def test_nodes_that_need_qkd_keys_to_connect_blame_the_link_and_not_the_network(link_keys):
    links = {node: [describe_link(node, "e1", error="the QBER is unknown")] for node in ("w1", "w2")}
    findings = judge(cut_fibre(has_raft=False, link_keys=link_keys), NOW, CALLER, links=links).findings
    advice = {each.name: each.advice for each in findings if each.name != "link-down"}
    assert advice.keys() == {"site-not-served", "connection-broken", "node-lagging"}
    for text in advice.values():
        assert (text.startswith("First repair the QKD link"), "network" not in text) == (
            link_keys == "require_qkd",
        ) * 2


def test_a_broken_network_is_not_blamed_on_a_link_that_works():
    responses = everywhere(cut_fibre(has_raft=False, link_keys="require_qkd"), findings=())
    links = {node: [describe_link(node, "e1")] for node in ("w1", "w2")}
    assert all("network" in each.advice for each in judge(responses, NOW, CALLER, links=links).findings)


def test_an_overload_is_one_finding_and_the_headline_does_not_claim_that_calls_work():
    responses = three()
    for count, node in enumerate(responses, 100):
        responses = at(node, responses, findings=send(Report("calls-expire", f"{count} calls have expired")))
    verdict = judge(everywhere(responses, recovery_set_id=""), NOW, CALLER, is_grouped=True)
    assert [each.name for each in verdict.findings] == ["calls-expire", "no-recovery-key"]
    assert "At n3, 102 calls have expired." in verdict.findings[0].message
    assert verdict.headline.startswith(
        "WARNING: many calls expire at a node. For now, calls for keys and writes succeed only in part; "
    )
    assert "rpc.max_queued_ms" in CATALOGUE["calls-expire"].advice
    assert "writes work" in judge(responses, NOW, CALLER, ignore=["calls-expire"]).headline


def test_a_refused_release_is_not_blamed_on_the_network():
    responses = cut_fibre(has_raft=False)

    def list_broken():
        return [
            each.subjects for each in judge(responses, NOW, CALLER).findings if each.name == "connection-broken"
        ]

    assert list_broken() == [("e1", "w1"), ("e1", "w2")]
    responses["w1"] = change(responses["w1"], findings=send(Report("release-too-old", "e1 runs 0.11.0", "e1")))
    assert "release-too-old" in [each.name for each in judge(responses, NOW, CALLER).findings]
    assert list_broken() == [("e1", "w2")]
