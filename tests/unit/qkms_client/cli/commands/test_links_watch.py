"""`qkms links watch` on a terminal: sparklines of stored samples and of later updates."""

import sys
from dataclasses import replace
from types import SimpleNamespace
from typing import cast

import pytest

from qkms_client import Client
from qkms_client.cli.commands.qkd.links_watch import HOME_AND_CLEAR, watch_links
from qkms_client.cli.options import Settings
from qkms_client.types import Link, LinkSample, LinkState

USUAL = 0.033
RISEN = 0.057


def test_the_sparkline_of_the_qber_shows_an_eavesdropper(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    kept = [LinkSample(None, "", qber, 1_000.0, 10, 40) for qber in (USUAL, USUAL, RISEN, RISEN)]
    client = cast(Client, SimpleNamespace(list_link_samples=lambda node, peer: kept))
    names = ("node-2", "node-1", "node-2", "kme-1", "kme-2")
    now = Link(*names, LinkState.UP, USUAL, 1_000.0, 10, 40, 256, "", None, node_id="node-1")
    looks = iter([now, replace(now, qber=RISEN)])

    watch_links(client, Settings(None, None, json=False), lambda: [next(looks)], interval_s=0, count=2)

    _, first, second = capsys.readouterr().out.split(HOME_AND_CLEAR)
    assert "▃▃▅▅▃ " in first
    assert "▃▃▅▅▃▅" in second
