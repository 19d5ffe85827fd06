"""The console's drawings are well-formed for any names, states and sizes, and its curves stay short."""

from datetime import UTC, datetime, timedelta
from itertools import combinations
from xml.etree import ElementTree

from qkms_client.console.drawing import cluster, versions
from qkms_client.console.links import downsample
from qkms_client.console.monitor import Point
from qkms_client.errors import QkmsError
from qkms_client.types import Grade, KeyVersion, Link, LinkState, VersionState

NOW = datetime(2026, 1, 31, tzinfo=UTC)


def parsed(drawn):
    return ElementTree.fromstring(drawn)  # noqa: S314  (our own text)


def link(one, other, state=LinkState.UP, qber=0.03):
    known = {"local_sae_id": one, "peer_sae_id": other, "source_kme_id": f"<{one}>", "target_kme_id": other}
    figures = {"qber": qber, "skr": 1_000.0, "stored_key_count": 5, "max_key_count": 10, "key_size": 256}
    return Link(other, **known, state=state, **figures, error="", observe_time=NOW, node_id=one)


def version(number, state, activated=None, destroyed=None):
    day = NOW - timedelta(days=30 - number)
    return KeyVersion(f"keys/a/versions/{number}", number, state, Grade.PQC, 1, day, activated, destroyed, ())


def test_a_hundred_links_and_silent_nodes_are_drawn():
    nodes = {f"node-{number}&<b>": QkmsError("no response") for number in range(15)}
    links = {pair: link(*pair) for pair in combinations(sorted(nodes), 2)}
    drawn = parsed(cluster(nodes, links, {}))
    assert len(drawn.findall("line")) == 105
    assert {"node-3&<b>", "no response"} <= {text.text for text in drawn.iter("text")}


def test_the_colour_of_a_link_follows_its_state():
    nodes = dict.fromkeys(("a", "b"), QkmsError("no response"))
    found = []
    for one in (link("a", "b"), link("a", "b", qber=0.07), link("a", "b", LinkState.DOWN)):
        found.append(parsed(cluster(nodes, {("a", "b"): one}, {})).find("line").get("stroke"))
    assert found == ["var(--qk-good)", "var(--qk-warn)", "var(--qk-bad)"]


def test_a_version_is_used_until_the_next_one_is_active():
    first, second = NOW - timedelta(days=29), NOW - timedelta(days=10)
    found = [
        version(1, VersionState.DESTROYED, first, NOW),
        version(2, VersionState.ACTIVE, second),
        version(3, VersionState.PRE_ACTIVATION),
    ]
    drawn = parsed(versions(found, NOW))
    titles = [bar.find("title").text for bar in drawn.findall("rect")]
    assert titles == ["destroyed", "protected new data", "active", "protected new data", "pre activation"]
    old, new = (float(bar.get("x")) + float(bar.get("width")) for bar in drawn.findall("rect")[1:4:2])
    assert old < new


def test_long_curves_keep_their_newest_point():
    points = [Point(NOW + timedelta(seconds=number), 0.03, None, None) for number in range(1_000)]
    shown = downsample(points)
    assert (len(shown), shown[-1]) == (250, points[-1])
    assert downsample(points[:10]) == points[:10]
