"""`qkms links`: state, history and alarms of the quantum links."""

from collections.abc import Callable, Sequence

import click

from qkms.cli.parameters import Duration
from qkms.cli.tables import is_terminal
from qkms.cli.verbs import VerbGroup
from qkms_client.cli import options
from qkms_client.cli.clients.command_client import CommandClient
from qkms_client.cli.clients.holders import drop_unreachable
from qkms_client.cli.commands.qkd.links_watch import mark_alarms, watch_links
from qkms_client.cli.options import Settings
from qkms_client.cli.printing.failure import UNAVAILABLE
from qkms_client.cli.printing.output import print_json, print_lines, print_table, print_wrapped, warn
from qkms_client.descriptions.links import format_rate, name_alarm, percent
from qkms_client.errors import QkmsError
from qkms_client.sync.client import Client
from qkms_client.types import Link, LinkAlarm, LinkState

FIGURES = ("qber", "baseline", "bit/s", "eskr", "drawn", "stored", "fill", "empty at")
COLUMNS = ("node", "peer", "kme", "state", *FIGURES, "alarms")

node_option = options.shared_option("--node", help="Only the links of this node. Default: all nodes.")


@click.group(cls=VerbGroup, invoke_without_command=True)
@node_option
@options.common
def links(settings: Settings, node: str | None) -> None:
    """Show the state of the quantum links.

    A narrow terminal leaves out some figures. In a pipe, rates are in bit/s, and "skr" has the heading "bit/s".
    "skr" is the secret key rate of the KME, "eskr" the rate at which keys reach the
    store, and "drawn" the consumption by the node; none of them counts what other nodes and encryptors take
    from the same store. USABLE means that the KME offers keys, but reports no state. Nodes that do not respond
    are listed on stderr; the exit code is 4 if none responds.
    """
    if click.get_current_context().invoked_subcommand is not None:
        return
    with settings.client() as client:
        found, responded = collect_from_nodes(client, node, settings, client.list_links)
    if settings.json:
        print_json(found)
    else:
        columns = ["skr" if each == "bit/s" and is_terminal() else each for each in COLUMNS]
        print_table(columns, map(_row, found), optional=("stored", "baseline", "drawn", "eskr"))
        for link in found:
            if link.error:
                print_wrapped(f"{link.node_id} to {link.peer_node_id}: {link.error}")
            elif link.reported_up is False:
                print_wrapped(f"{link.node_id} to {link.peer_node_id}: the link is down; its stored keys are used")
            if link.telemetry_error and link.telemetry_error not in link.error:
                print_wrapped(f"{link.node_id} to {link.peer_node_id}: telemetry: {link.telemetry_error}")
            for kme in link.kmes:
                if kme.error and not link.error:
                    print_wrapped(f"{link.node_id} to {link.peer_node_id}, KME {kme.kme_id}: {kme.error}")
        if any(link.state is LinkState.UP and link.qber is None for link in found):
            click.echo(
                "An unknown QBER raises no eavesdropper alarm; see [[qkd.telemetry]] in the node's configuration."
            )
    _end(responded)


@links.command("alarms")
@node_option
@click.option("--history", is_flag=True, help="Show all recorded alarm changes, oldest first.")
@options.common
def show_alarms(settings: Settings, node: str | None, history: bool) -> None:
    """Show the active alarms of the links.

    Severities are those of ITU-T X.733. Each node keeps the last thousand alarm changes, also across restarts.
    """
    answered: list[str] = []

    def ask(each: str, *, timeout: float | None) -> list[LinkAlarm]:
        alarms = client.list_link_alarms(each, history=history, timeout=timeout)
        answered.append(each)
        return alarms

    with settings.client() as client:
        found, responded = collect_from_nodes(client, node, settings, ask)
        is_partial = responded and node is None and _report_unasked(client, answered)
    if history:
        found.sort(key=lambda alarm: alarm.change_time.timestamp() if alarm.change_time is not None else 0.0)
    if settings.json:
        print_json(found)
    elif found or history:
        columns = ("since" if not history else "time", "node", "peer", "kme", "alarm", "severity", "cause")
        print_table(columns, [_alarm_row(alarm, history) for alarm in found])
    elif is_partial:
        print_lines(f"no alarm is active at {', '.join(answered)}; those of other members are unknown")
    elif responded:
        click.echo("no active alarms")
    _end(responded)


@links.command()
@node_option
@click.option(
    "--interval",
    type=Duration(0.1, 3600),
    default=2.0,
    show_default=True,
    help="Time between updates.",
)
@click.option("--count", type=click.IntRange(1), help="Stop after this many updates. Default: never.")
@options.common
def watch(settings: Settings, node: str | None, interval: float, count: int | None) -> None:
    """Watch the state of the links as it changes.

    On a terminal, redraws a table with sparklines of the last minutes; otherwise prints one line per link and
    update. Stop it with Ctrl-C.
    """
    with settings.client() as client:

        def poll() -> list[Link]:
            found, responded = collect_from_nodes(client, node, settings, client.list_links)
            _end(responded)
            return found

        watch_links(client, settings, poll, interval, count)


@links.command("reset-baseline")
@click.argument("node")
@click.argument("peer")
@click.option("--kme", default="", metavar="ID", help="The KME of NODE, if the link has several.")
@options.common
def reset_baseline(settings: Settings, node: str, peer: str, kme: str) -> None:
    """Let NODE learn the usual QBER of its link to PEER again.

    Use it after you have explained a rise, or a repair has changed the QBER for good. Rule out an eavesdropper
    first: whoever listens now becomes part of the baseline. The alarm QBER_RISE clears, and new roots no longer
    record the earlier readings of the last day. If qber_baseline is configured, it stays, and so does the alarm.
    Each node has its own readings, so run it at both ends, for every pair of nodes on the fibre.
    """
    with settings.client() as client:
        previous = client.reset_link_baseline(node, peer, kme=kme, timeout=settings.timeout)
    if settings.json:
        print_json({"node_id": node, "peer_node_id": peer, "previous_qber_baseline": previous})
    else:
        print_lines(
            f"{node} learns the baseline of its link to {peer} again; it was {percent(previous) or 'unknown'}",
            "Its earlier readings no longer count for max_qber. A configured qber_baseline stays in effect.",
        )


def collect_from_nodes[Found](
    client: Client, node: str | None, settings: Settings, ask: Callable[..., Sequence[Found]]
) -> tuple[list[Found], bool]:
    """Calls one node or all; returns the results and whether any responded. Raises the error of `node`."""
    found: list[Found] = []
    if node is None:
        asked = drop_unreachable(
            client, client.list_nodes(timeout=settings.timeout), settings.timeout, "is left out"
        )
    else:
        asked = [node]
    failed = 0
    for each in asked:
        try:
            found += ask(each, timeout=settings.timeout or client.profile.attempt_timeout_s)
        except QkmsError as error:
            if node is not None:
                raise
            failed += 1
            print_lines(f"qkms: {each}: {error}", err=True)
    return found, failed < len(asked)


def _report_unasked(client: CommandClient, answered: list[str]) -> bool:
    """Warns of members that were not asked. Returns whether the response of any member may be missing."""
    census = client.take_census()
    omissions = census.describe_omissions()
    for omission in omissions:
        warn(omission)
    silent = [node for node, name in census.names.items() if name not in answered and node not in census.witnesses]
    return bool(omissions or silent)


def _end(responded: bool) -> None:
    if not responded:
        raise click.exceptions.Exit(UNAVAILABLE)


def _row(link: Link) -> tuple[object, ...]:
    rates = link.skr, link.eskr, link.expected_consumption
    return (
        link.node_id,
        link.peer_node_id,
        _kme(link),
        link.state_name,
        percent(link.qber) or "unknown",
        percent(link.qber_baseline),
        *(map(format_rate, rates) if is_terminal() else rates),
        link.stored_key_count,
        f"{link.fill:.0%}" if link.fill is not None else None,
        link.expected_exhaustion_time,
        mark_alarms(", ".join(name_alarm(alarm, with_kme=bool(link.kmes)) for alarm in link.alarms), link),
    )


def _kme(link: Link) -> str:
    """The KME in use; if none of several is usable, the preferred one in brackets."""
    if not link.kmes:
        return link.source_kme_id
    serving = next((kme.kme_id for kme in link.kmes if kme.serves), "")
    return serving or f"({link.kmes[0].kme_id})"


def _alarm_row(alarm: LinkAlarm, history: bool) -> tuple[object, ...]:
    time = alarm.change_time if history else alarm.raise_time
    kind = alarm.kind.name
    severity = alarm.severity.name
    return time, alarm.node_id, alarm.peer_node_id, alarm.kme_id, kind, severity, alarm.cause
