"""The page about a tour shows every state and step, and escapes what others wrote."""

import re
from html.parser import HTMLParser

from qkms_dev.demo.page import page
from qkms_dev.demo.watching import Call, LinkSample, NodeSample, Record, Step


class Reader(HTMLParser):
    """Collects the visible text and the titles of a page, and checks that its elements are closed in order."""

    def __init__(self, text):
        super().__init__()
        self.texts = []
        self._open = []
        self.feed(text)
        assert self._open == []

    def handle_starttag(self, tag, attributes):
        if tag not in ("meta", "br"):
            self._open.append(tag)

    def handle_endtag(self, tag):
        assert self._open.pop() == tag

    def handle_data(self, data):
        self.texts.append(data.strip())


def test_states_follow_each_other_and_a_failure_is_named():
    record = Record(nodes=("node-1", "node-2"))
    for at_s, role, root in (
        (0.0, "leader", "epoch 1, PQC"),
        (1.0, "down", ""),
        (2.0, "follower", "epoch 2, PQC"),
    ):
        record.samples += [
            NodeSample(at_s, "node-1", role, root),
            NodeSample(at_s, "node-2", "follower", "epoch 1, PQC"),
        ]
    record.links += [
        LinkSample(at_s, ("node-1", "node-2"), state) for at_s, state in enumerate(("up", "cut", "up"))
    ]
    record.calls += [Call(0.5, 0.002), Call(1.0, 0.4), Call(1.5, None)]
    record.steps += [Step("kill <b>it</b>", "done", 0.0, 1.5, True), Step("heal", "a & b", 1.5, 3.0, False)]
    texts = Reader(page(record, "1.0")).texts
    shown = [text for text in texts if ": " in text]
    assert [text for text in shown if text.startswith("node-1: ")][:3] == [
        "node-1: killed as leader, then restarted",
        "node-1: leader",
        "node-1: down",
    ]
    assert [text for text in shown if text.startswith("root: ")] == ["root: epoch 1, PQC", "root: epoch 2, PQC"]
    assert [text for text in shown if text.startswith("link 1 - 2: ")] == [
        f"link 1 - 2: {state}" for state in ("up", "cut", "up")
    ]
    assert "failed at “heal”" in texts
    assert "kill <b>it</b>" in texts


def test_a_tour_that_failed_at_once_has_a_page_too():
    record = Record(steps=[Step("start", "no port", 0.0, 0.1, False)])
    assert "failed at “start”" in Reader(page(record, "1.0")).texts


def test_a_short_last_epoch_is_named_and_the_legend_explains_every_colour():
    record = Record(nodes=("node-1",), steps=[Step("tour", "done", 0.0, 100.0, True)])
    states = ((0.0, "candidate", ""), (1.0, "leader", "epoch 1, QKD+PQC"), (99.5, "leader", "epoch 2, QKD+PQC"))
    record.samples += [NodeSample(at_s, "node-1", role, root) for at_s, role, root in states]
    text = page(record, "1.0")
    assert {"epoch 2", "root epoch 2, QKD+PQC", "candidate", "QKD link that was cut"} <= set(Reader(text).texts)
    bars = {title: colour for colour, title in re.findall(r'fill="([^"]+)"><title>([^<]+: [^<]+)', text)}
    assert bars["root: epoch 1, QKD+PQC"] != bars["root: epoch 2, QKD+PQC"]
    assert set(bars.values()) <= set(re.findall(r'background: ([^"]+)"', text))
