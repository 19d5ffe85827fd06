"""The analysis of a layout predicts what the nodes do."""

import pytest

from qkms.sites import Link, Site, analyse, describe_grade, format_analysis

A, B, C, D = (Site(name, [f"{name}1"]) for name in "abcd")
TWO_IN_A = Site("a", ["a1", "a2"])
WITNESS = Site("w", witnesses=["w1"])


def join(*pairs):
    return [Link((pair[0], pair[-1]), tuple(pair[1:-1])) for pair in pairs]


def list_effects(sites, links, policy="require_qkd"):
    failures = analyse(sites, links, policy).failures
    return {f"{one.kind} {one.name}": (one.writes, one.keys, one.rotation) for one in failures}


def test_one_link_depends_on_the_larger_site():
    assert list_effects([TWO_IN_A, B], join("ab")) == {
        "node a1": (True, "usable", "QKD_PQC"),
        "node a2": (True, "usable", "QKD_PQC"),
        "node b1": (True, "usable", None),  # a majority confirms, but in one site
        "site a": (False, "until_stale", None),
        "site b": (True, "usable", None),
        "link a - b": (True, "usable", None),
    }


def test_a_qkd_root_stays_in_one_site_unless_the_policy_is_lowered():
    kept = analyse([TWO_IN_A], [], has_qkd_root=True)
    assert {kept.grade, *(each.rotation for each in kept.failures)} == {None}
    assert "the QKD root stays" in describe_grade(kept)
    assert analyse([TWO_IN_A], []).grade == "PQC"
    assert analyse([TWO_IN_A], [], "prefer_qkd", has_qkd_root=True).grade == "PQC"


def test_witness_keeps_writes_but_confirms_no_root():
    effects = list_effects([A, B, WITNESS], join("ab"))
    assert effects["site a"] == effects["node b1"] == (True, "usable", None)
    assert effects["site w"] == (True, "usable", "QKD_PQC")


def test_only_running_nodes_pass_the_root_on():
    effects = list_effects([A, B, C], join("ab", "bc"))
    assert [effects[name][2] for name in ("node a1", "node b1", "site a")] == ["QKD_PQC", None, None]


def test_ring_rotates_without_any_one_link_or_node():
    effects = list_effects([TWO_IN_A, B, C, D], join("ab", "bc", "cd", "da"))
    assert {name for name, effect in effects.items() if effect[2] is None} == {f"site {name}" for name in "abcd"}


def test_second_link_between_two_sites_replaces_the_first():
    assert list_effects([TWO_IN_A, B], join("ab", "ab"))["link a - b"][2] == "QKD_PQC"


def test_relayed_link_fails_with_its_relay_and_with_a_shared_fibre():
    assert list_effects([A, B, Site("r")], join("arb"))["site r"] == (True, "usable", None)
    assert list_effects([A, B, C], join("ab", "bc", "abc"))["link a - b"][2] is None


@pytest.mark.parametrize("middle", [Site("b"), Site("b", witnesses=["w1"])])
def test_site_without_a_holder_does_not_pass_the_root_on(middle):
    analysis = analyse([C, middle, TWO_IN_A], join("ab", "bc"))
    assert (analysis.grade, analysis.unreachable) == (None, ("c",))
    assert (
        format_analysis(analysis) == "There is no root under require_qkd: no route of QKD links leads from a to c."
    )


def test_unreachable_learner_does_not_hold_up_the_root():
    analysis = analyse([A, B, Site("c", learners=["c1"])], join("ab"))
    assert (analysis.grade, analysis.unreachable) == ("QKD_PQC", ("c",))
    assert "Learners go without it" in describe_grade(analysis)


@pytest.mark.parametrize(
    ("sites", "links", "policy", "reason"),
    [
        ([TWO_IN_A, WITNESS], [], "require_qkd", "in one site"),
        ([A, B, C], join("ab"), "prefer_qkd", "from a, b to c"),
        ([A, B], join("ab"), "pqc_only", "pqc_only"),
    ],
)
def test_grade_pqc_is_explained(sites, links, policy, reason):
    analysis = analyse(sites, links, policy)
    assert analysis.grade == "PQC"
    assert reason in describe_grade(analysis)


def test_fallback_still_needs_two_sites():
    effects = list_effects([TWO_IN_A, B], join("ab"), "prefer_qkd")
    assert (effects["link a - b"][2], effects["site b"][2]) == ("PQC", None)


def test_witnesses_serve_no_keys():
    assert list_effects([A, Site("w", witnesses=["w1", "w2"])], [])["site a"] == (True, "unusable", None)
