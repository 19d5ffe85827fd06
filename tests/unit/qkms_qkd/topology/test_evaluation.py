"""`qkms-kme plan` agrees with the nodes about the links that a cluster uses."""

import json

import pytest
from click.testing import CliRunner

from qkd_rigs.topologies import NO_NODE_IN_THE_MIDDLE, RELAYED, RELAYS_ALLOWED, edit_example
from qkms_qkd.kme.__main__ import main

PLAN = """
sites = [{ id = "a" }, { id = "b" }, { id = "c" }]
links = [{ sites = ["a", "b"], km = 10 }, { sites = ["b", "c"], km = 10 }]
[cluster]
"""


def plan(text, *options):
    return CliRunner().invoke(main, ["plan", "-", *options], text)


def read_report(text):
    done = plan(text, "--json")
    report = json.loads(done.stdout)
    assert done.exit_code == (0 if report["works"] else 1)
    return report


def list_demands(report):
    return [(*one["sites"], one["relays"] if one["reachable"] else None) for one in report["demands"]]


def test_chain_needs_keys_on_its_links_only():
    report = read_report(edit_example("chain"))
    assert list_demands(report) == [("west", "middle", []), ("middle", "east", [])]
    assert report["cluster"]["grade"] == "QKD_PQC"
    assert list_demands(read_report(PLAN + 'sites = ["a", "b", "c"]')) == [("a", "b", []), ("b", "c", [])]


def test_demand_counts_pairs_of_nodes_and_no_witness():
    needed = [read_report(edit_example(name))["links"][0]["needed_bps"] for name in ("witness", "one-link")]
    assert needed == pytest.approx([49 * 256 / 86_400, 98 * 256 / 86_400])


def test_ring_replaces_each_link_without_a_relay():
    text = plan(edit_example("ring")).stdout
    assert "cluster north - east: through the nodes in west, the nodes in south" in text
    assert "also without any single link" in text
    assert "site north" in text


@pytest.mark.parametrize(
    ("edits", "relays", "warning"),
    [
        (NO_NODE_IN_THE_MIDDLE, None, "no node in middle"),
        (RELAYED, None, "nodes refuse its keys"),
        (RELAYS_ALLOWED, ["middle"], ""),
    ],
)
def test_relays_must_be_declared_and_allowed(edits, relays, warning):
    text = edit_example("chain", edits)
    report = read_report(text)
    assert list_demands(report) == [("west", "east", relays)]
    assert report["cluster"]["grade"] == (relays and "QKD_PQC")
    assert [one["needed_bps"] > 0 for one in report["links"]] == [bool(relays)] * 2
    warnings = plan(text).stderr
    assert warning in warnings if warning else not warnings


def test_plan_without_nodes_needs_allowed_relays_too():
    text = PLAN + 'sites = ["a", "c"]\n'
    assert list_demands(read_report(text)) == [("a", "c", None)]
    assert "cluster.allow_relays = true" in plan(text).stdout
    assert list_demands(read_report(text + "allow_relays = true")) == [("a", "c", ["b"])]


def test_link_without_keys_reaches_no_site():
    report = read_report(edit_example("chain", {"links.1.margin_db": 90}))
    assert (report["works"], report["cluster"]["unreachable"]) == (False, ["east"])


def test_second_link_between_two_sites_replaces_the_first():
    spare = {"links.1.kmes": ["kme-middle-e", "kme-east"], "kmes.3.site": "west", "nodes.2.site": "west"}
    assert [cut["lost"] for cut in read_report(edit_example("chain", spare))["cuts"]] == [[], []]


def test_cluster_without_qkd_needs_no_keys():
    assert read_report(edit_example("chain", {"cluster.root_policy": "pqc_only"}))["demands"] == []
