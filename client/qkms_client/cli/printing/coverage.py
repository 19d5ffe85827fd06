"""Says on stderr which members and periods a result of usage figures covers."""

import click

from qkms.cli.times import format_time
from qkms_client.cli.printing.failure import UNAVAILABLE
from qkms_client.cli.printing.output import print_lines
from qkms_client.descriptions.usage import describe_coverage
from qkms_client.types.usage import Coverage


def report_coverage(coverage: Coverage) -> None:
    """Prints since when each member has counted. If the calls of one are unknown, it exits with code 4."""
    for sentence in describe_coverage(coverage, format_time):
        print_lines(f"qkms: {sentence}", err=True)
    if coverage.unknown:
        raise click.exceptions.Exit(UNAVAILABLE)
