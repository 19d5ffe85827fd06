"""Says on stderr which members and periods a result of usage figures covers."""

from collections import defaultdict

import click

from qkms.cli.times import format_time
from qkms_client.cli.failure import UNAVAILABLE
from qkms_client.cli.output import print_lines
from qkms_client.types.usage import Coverage


def report_coverage(coverage: Coverage) -> None:
    """Prints since when each member has counted. If the calls of one are unknown, it exits with code 4."""
    members = defaultdict(list)
    for member in coverage.members:
        if member.since is not None:
            members[format_time(member.since)].append(member.node)
    for since, nodes in members.items():
        print_lines(f"qkms: counted since {since} at {', '.join(nodes)}", err=True)
    for node, time in coverage.removed.items():
        print_lines(f"qkms: not counted: {node} before its removal by {format_time(time)}", err=True)
    for sentence in coverage.unknown:
        print_lines(f"qkms: the result is incomplete: {sentence}", err=True)
    if coverage.unknown:
        raise click.exceptions.Exit(UNAVAILABLE)
