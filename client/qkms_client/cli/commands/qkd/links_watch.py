"""Watches links: redraws a table with sparklines on a terminal, otherwise prints lines.

The sparklines start with the samples that the nodes have stored.
"""

import sys
import time
from collections import deque
from collections.abc import Callable, Sequence

import click

from qkms.cli.colours import Marked
from qkms.cli.escaping import bypass_escaping
from qkms_client.cli.options import Settings
from qkms_client.cli.printing.output import print_json, print_lines, print_table
from qkms_client.cli.printing.tones import find_tone
from qkms_client.descriptions.links import format_rate
from qkms_client.errors import QkmsError
from qkms_client.sync.client import Client
from qkms_client.types import Link

CURVE = 12
"""Samples in a sparkline: three of them fit into a row."""
BARS = "▁▂▃▄▅▆▇█"
COLUMNS = ("node", "peer", "state", "qber", "", "skr", "", "fill", "", "alarms")
HOME_AND_CLEAR = "\x1b[H\x1b[J"

_Point = tuple[float | None, float | None, float | None]


def watch_links(
    client: Client, settings: Settings, poll: Callable[[], list[Link]], interval_s: float, count: int | None
) -> None:
    """Shows the links that `poll` returns, every `interval_s`, `count` times or forever."""
    redrawn = sys.stdout.isatty() and not settings.json
    curves: dict[tuple[str, str], deque[_Point]] = {}
    shown = 0
    while True:
        found = poll()
        if redrawn:
            for link in found:
                _curve(client, curves, link).append((link.qber, link.skr, link.fill))
            rows = [_row(link, curves[link.node_id, link.peer_node_id]) for link in found]
            bypass_escaping(sys.stdout).write(HOME_AND_CLEAR)
            print_table(COLUMNS, rows)
        else:
            for link in found:
                print_json(link) if settings.json else click.echo(_line(link))
            sys.stdout.flush()
        shown += 1
        if shown == count:
            return
        time.sleep(interval_s)


def sparkline(values: Sequence[float | None], minimum: float, maximum: float) -> str:
    """Draws one bar per value, scaled between the bounds, and a blank for None."""
    width = (maximum - minimum) or 1.0
    top = len(BARS) - 1
    return "".join(
        " " if value is None else BARS[max(0, min(top, round((value - minimum) / width * top)))]
        for value in values
    )


def _curve(client: Client, curves: dict[tuple[str, str], deque[_Point]], link: Link) -> deque[_Point]:
    pair = (link.node_id, link.peer_node_id)
    if pair not in curves:
        curves[pair] = deque(maxlen=CURVE)
        try:
            for sample in client.list_link_samples(*pair)[-CURVE:]:
                stored = sample.stored_key_count
                room = sample.max_key_count
                fill = stored / room if stored is not None and room else None
                curves[pair].append((sample.qber, sample.skr, fill))
        except QkmsError as error:
            print_lines(f"qkms: {link.node_id}: {error}", err=True)
    return curves[pair]


def _row(link: Link, curve: deque[_Point]) -> tuple[object, ...]:
    qbers, rates, fills = zip(*curve, strict=True)
    # The scale starts at zero, so that QBER noise of 0.01% does not look like a cliff.
    max_qber = max((q for q in qbers if q is not None), default=0.0)
    max_rate = max((r for r in rates if r is not None), default=0.0)
    return (
        link.node_id,
        link.peer_node_id,
        link.state_name,
        f"{link.qber:.2%}" if link.qber is not None else None,
        sparkline(qbers, 0.0, max(0.11, max_qber)),
        format_rate(link.skr),
        sparkline(rates, 0.0, max_rate),
        f"{link.fill:.0%}" if link.fill is not None else None,
        sparkline(fills, 0.0, 1.0),
        mark_alarms(_alarms(link), link),
    )


def mark_alarms(text: str, link: Link) -> Marked:
    """Gives the list of a link's alarms the colour of the most severe one."""
    return Marked(text, find_tone(max(alarm.severity for alarm in link.alarms).name) if link.alarms else None)


def _line(link: Link) -> str:
    time_of = link.observe_time.isoformat(timespec="milliseconds") if link.observe_time is not None else "-"
    figures = {
        "qber": f"{link.qber:.4f}" if link.qber is not None else None,
        "skr": f"{link.skr:.4g}" if link.skr is not None else None,
        "eskr": f"{link.eskr:.4g}" if link.eskr is not None else None,
        "stored": link.stored_key_count,
    }
    text = " ".join(f"{name}={'-' if value is None else value}" for name, value in figures.items())
    return f"{time_of} {link.node_id} {link.peer_node_id} {link.state_name} {text} {_alarms(link)}".rstrip()


def _alarms(link: Link) -> str:
    return ",".join(f"{alarm.kind.name}:{alarm.severity.name.lower()}" for alarm in link.alarms)
