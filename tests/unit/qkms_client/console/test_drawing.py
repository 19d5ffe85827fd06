"""The console's drawings are well-formed for any names, states and sizes."""

from dataclasses import replace
from datetime import UTC, datetime
from itertools import combinations
from xml.etree import ElementTree

from qkms.v1 import cluster_pb2 as pb
from qkms_client.codec import decode
from qkms_client.console.links import list_rows
from qkms_client.console.map.narrow_map import draw_narrow_map
from qkms_client.console.map.page import root_text
from qkms_client.console.map.site_map import draw_map
from qkms_client.console.polling.view import View
from qkms_client.errors import QkmsError
from qkms_client.types import AlarmSeverity, Link, LinkAlarm, LinkAlarmKind, LinkState

NOW = datetime(2026, 1, 31, tzinfo=UTC)


def parsed(drawn):
    return ElementTree.fromstring(drawn)  # noqa: S314  (our own text)


def link(one, other, state=LinkState.UP, qber=0.03):
    known = {"local_sae_id": one, "peer_sae_id": other, "source_kme_id": f"<{one}>", "target_kme_id": other}
    figures = {"qber": qber, "skr": 1_000.0, "stored_key_count": 5, "max_key_count": 10, "key_size": 256}
    return Link(other, **known, state=state, **figures, error="", observe_time=NOW, node_id=one)


def reported(links):
    reports = {}
    for each in links:
        reports.setdefault(each.node_id, []).append(each)
    return reports


def test_a_hundred_links_and_silent_nodes_are_drawn():
    nodes = {f"node-{number}&<b>": QkmsError("no response") for number in range(15)}
    links = {pair: link(*pair) for pair in combinations(sorted(nodes), 2)}
    drawn = parsed(draw_map(View(nodes=nodes, reports=reported(links.values()))))
    assert len(drawn.findall("line")) == 105
    assert {"node-3&<b>", "not responding"} <= {text.text for text in drawn.iter("tspan")}
    corners = [(int(box.get("x")), int(box.get("y"))) for box in drawn.findall("g/rect")]
    width, height = (int(drawn.find("g/rect").get(side)) for side in ("width", "height"))
    assert all(abs(x - u) > width or abs(y - v) > height for (x, y), (u, v) in combinations(corners, 2))


def test_the_colour_of_a_link_follows_its_state():
    nodes = dict.fromkeys(("a", "b"), QkmsError("no response"))
    found = []
    for one in (
        link("a", "b"),
        link("a", "b", qber=0.07),
        link("a", "b", LinkState.DOWN),
        link("a", "b", qber=None),
    ):
        found.append(parsed(draw_map(View(nodes=nodes, reports=reported([one])))).find("line").get("stroke"))
    assert found == ["var(--qk-good)", "var(--qk-warn)", "var(--qk-bad)", "var(--qk-off)"]


def status(node, **fields):
    members = [{"id": name, "site": name[0], "witness": name == "w1"} for name in ("a1", "a2", "b1", "w1")]
    return decode.node_status(pb.NodeStatus(node_id=node, members=members, **fields), None)


def read_sites(drawn):
    return {
        site.get("aria-label"): ["".join(text.itertext()) for text in site.iter("text")]
        for site in drawn.iter("g")
    }


def test_sites_show_their_nodes_kmes_and_where_the_root_came_from():
    path = [{"sender": "a1", "receiver": "b1", "qkd_key_id": "k"}, {"sender": "a1", "receiver": "a2"}]
    root = {"epoch": 1, "state": "EPOCH_ACTIVE", "seeded_by": "a1", "path": path, "confirmed_by": ["a2", "b1"]}
    nodes = {"a1": status("a1", role="LEADER", root=root, open_epochs=[1]), "a2": status("a2", role="FOLLOWER")}
    nodes["w1"] = status("w1", role="FOLLOWER", seal={"sealed": True})
    sites = [{"id": "a", "node_ids": ["a1", "a2"], "kme_ids": ["ka"]}, {"id": "b", "node_ids": ["b1"]}]
    links = [{"sites": ["a", "b"], "kme_ids": ["ka", "<kb>"], "relays": ["hut"]}]
    topology = decode.topology(pb.Topology(sites=sites, links=links, declared={"links_declared": True}), None)
    drawn = parsed(draw_map(View(nodes=nodes, topology=topology)))
    assert read_sites(drawn) == {
        "a": ["site a", "a1 leader", "seeded the root", "a2 follower", "lacks the root", "KME: ka"],
        "b": ["site b", "b1 not in your profile", "root from a1, under QKD", "no KME"],
        "w": ["site w", "w1 follower", "witness: holds no root", "no KME"],
    }
    assert [title.text for title in drawn.findall("path/title")] == ["root: a to b"]
    assert drawn.find("line/title").text == "a - b: unknown: no node reports it; declared: ka - <kb>; through hut"


def test_a_link_between_sites_shows_the_worst_report_of_their_nodes():
    links = {("a1", "b1"): link("a1", "b1", LinkState.DOWN), ("a2", "b1"): link("a2", "b1")}
    drawn = parsed(draw_map(View(nodes={"a1": status("a1")}, reports=reported(links.values()))))
    assert [line.get("stroke") for line in drawn.findall("line")] == ["var(--qk-bad)"]


def test_a_partner_is_drawn_with_its_link_but_not_as_a_node():
    shared = replace(link("a1", "partners/bank-b", qber=0.02), target_kme_id="kme-b")
    for node in (status("a1"), QkmsError("no response")):
        drawn = parsed(draw_map(View(nodes={"a1": node}, reports=reported([shared]))))
        assert read_sites(drawn)["partners/bank-b"] == ["partner bank-b", "KME: kme-b"]
        assert " - partners/bank-b: USABLE, QBER 2.00%" in drawn.find("line/title").text


def test_an_aborted_attempt_is_not_the_root():
    aborted = status("a1", root={"epoch": 7, "state": "ABORTED", "grade": "QKD_PQC", "reason": "no key"})
    text = root_text(View(nodes={"a1": aborted}))
    assert "epoch 7, failed: no key" in text
    assert "QKD" not in text


def test_each_node_has_its_own_kme_whoever_reports():
    nodes = {"a": QkmsError("no response"), "b": QkmsError("no response"), "c": QkmsError("no response")}
    drawn = parsed(draw_map(View(nodes=nodes, reports={"c": [link("c", "a"), link("c", "b")]})))
    assert [texts[-1] for texts in read_sites(drawn).values()] == ["KME: a", "KME: <c>", "KME: b"]


def test_the_worse_end_of_a_link_counts_and_a_cut_link_outlasts_its_nodes():
    view = View(reports={"a": [link("a", "b")], "b": [link("b", "a", LinkState.DOWN)]})

    def read_line():
        line = parsed(draw_map(view)).find("line")
        return line.get("stroke"), line.find("title").text.partition(": ")[2].partition(", QBER")[0]

    assert read_line() == ("var(--qk-bad)", "DOWN")
    view.link_errors = dict.fromkeys("ab", QkmsError("no response"))
    assert read_line() == ("var(--qk-bad)", "unknown, last DOWN")
    del view.link_errors["a"]
    assert read_line() == ("var(--qk-good)", "USABLE")
    view.reports = {"a": [link("a", "b")]}
    view.link_errors = {"a": QkmsError("no response")}
    assert read_line() == ("var(--qk-off)", "unknown, last USABLE")


def test_a_removed_node_is_drawn_only_while_it_responds():
    nodes = {"a1": status("a1", role="LEADER"), "gone": QkmsError("no response"), "stray": status("stray")}
    drawn = parsed(draw_map(View(asked=tuple(nodes), nodes=nodes)))
    assert read_sites(drawn).keys() == {"a", "b", "w", "stray"}


def test_a_tapped_link_has_the_words_of_qkms_links_in_every_view():
    alarm = LinkAlarm("<b>", LinkAlarmKind.QBER_HIGH, AlarmSeverity.CRITICAL, NOW, NOW, "an eavesdropper")
    tapped = replace(link("a", "<b>", LinkState.DOWN, qber=0.26), alarms=(alarm,))
    view = View(reports=reported([tapped]))
    for draw in (draw_map, draw_narrow_map):
        texts = {text.text for text in parsed(draw(view)).findall("text")}
        assert {"DOWN, QBER 26.00%", "QBER_HIGH critical"} <= texts
    [row] = list_rows(view)
    assert (row["state"], row["QBER"], row["alarms"]) == ("DOWN", "26.00%", "QBER_HIGH critical")


def test_only_a_member_in_contact_with_the_leader_is_behind():
    members = [{"id": "a", "behind": 637}, {"id": "b", "behind": 5, "connected": True}, {"id": "c"}]
    leader = decode.node_status(pb.NodeStatus(node_id="c", role="LEADER", members=members), None)
    view = View(nodes={"c": leader})
    assert view.count_behind("a") is None
    assert view.count_behind("b") == 5
