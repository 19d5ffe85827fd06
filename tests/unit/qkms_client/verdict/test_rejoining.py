"""A node is restarted only if the cluster can spare it, and says that it could rejoin."""

import pytest

from qkms.findings import Report
from qkms_client import NodeFinding
from qkms_client.cli.commands.cluster.can_restart import _list_reasons
from qkms_client.types import LinkState, NodeStatus
from qkms_client.verdict.judge import judge
from qkms_client.verdict.members import survey
from sdk_rigs.statuses import NOW, DescribedNode, change, respond
from sdk_rigs.verdicts import CALLER, at, describe_link, send

SITES = {"e1": "east", "w1": "west", "w2": "west"}
FAR = {"e1": ("w1", "w2"), "w1": ("e1",), "w2": ("e1",)}


def describe(link_keys="require_qkd", **states):
    responses = respond([DescribedNode(node, site, state=states.get(node, "up")) for node, site in SITES.items()])
    settings = {"raft.link_keys": link_keys}
    return {
        node: change(each, settings=settings) if isinstance(each, NodeStatus) else each
        for node, each in responses.items()
    }


def report_links(responses, broken=(), **fault):
    return {
        node: [describe_link(node, peer, **(fault if (node, peer) == broken else {})) for peer in FAR[node]]
        for node, each in responses.items()
        if isinstance(each, NodeStatus)
    }


def ask(node, responses, links, will_require=False):
    return "\n".join(_list_reasons(survey(responses), judge(responses, NOW, CALLER), links, node, will_require))


@pytest.mark.parametrize("node", SITES)
def test_a_sound_cluster_agrees(node):
    assert ask(node, describe(), report_links(describe())) == ""


@pytest.mark.parametrize("broken", [("e1", "w1"), ("w1", "e1")])
@pytest.mark.parametrize("fault", [{"error": "a reason of a later release"}, {"state": LinkState.DOWN}])
def test_either_end_of_a_link_can_refuse_for_any_reason(broken, fault):
    links = report_links(describe(), broken, **fault)
    for node in broken:
        assert fault.get("error", "the link is down") in ask(node, describe(), links)
        assert ask(node, describe("prefer_qkd"), links) == ""
        assert "may not rejoin" in ask(node, describe("prefer_qkd"), links, will_require=True)
        assert "may not rejoin" in ask(
            node, at("e1", describe("prefer_qkd"), settings=describe()["e1"].settings), links
        )
        assert ask(node, describe(), None) == ""
    assert ask("w2", describe(), links) == ""


def test_a_link_that_one_end_omits_delivers_no_keys():
    links = report_links(describe()) | {"w1": []}
    for node in ("e1", "w1"):
        assert "w1 has no KME for its link to e1" in ask(node, describe(), links)
    assert ask("w2", describe(), links) == ""
    while_changing = at("e1", describe("prefer_qkd"), settings=describe()["e1"].settings)
    assert ask("w1", while_changing, links, will_require=True) == ""


def test_no_answer_means_no_restart_where_keys_are_required():
    responses = describe(e1="behind nat")
    for node in SITES:
        assert "e1 has not reported its QKD links" in ask(node, responses, report_links(responses))
        assert ask(node, describe("prefer_qkd", e1="behind nat"), report_links(responses)) == ""
    assert "w1 has not reported its QKD links" in ask("w1", describe(), {})


def test_only_the_node_that_is_down_may_be_restarted():
    responses = describe(w2="down")
    assert ask("w2", responses, report_links(responses)) == ""
    assert "cannot spare w1" in ask("w1", responses, report_links(responses))


def test_a_node_that_is_cut_off_does_not_vouch_for_the_others():
    responses = describe(w1="down", w2="down")
    assert "cannot spare w1" in ask("w1", responses, report_links(responses))


def test_a_node_that_could_not_open_its_roots_again_is_not_restarted():
    responses = at("w1", describe(), findings=(NodeFinding("seal-key-changed", 3, "the key file has changed"),))
    assert ask("w1", responses, None) == "the key file has changed"
    assert ask("w2", responses, None) == ""


def test_the_profile_of_another_cluster_is_noticed():
    assert "it is no member" in ask("node-1", describe(), {})


def test_a_cluster_that_awaits_its_restore_has_nothing_to_lose():
    waiting = {
        node: change(each, findings=send(Report("awaiting-restore", "it waits")))
        for node, each in describe().items()
    }
    assert ask("e1", waiting, {}) == ""


def test_a_single_voter_is_restarted_once_the_outage_is_accepted():
    alone = respond([DescribedNode("e1", "east")])
    assert "--accept-outage" in ask("e1", alone, {})
    assert not list(_list_reasons(survey(alone), judge(alone, NOW, CALLER), {}, "e1", False, True))
