"""Shows how far long work has come."""

import time

import click

PROGRESS_INTERVAL_S = 2.0


class Progress:
    """Prints lines on stderr, but not more often than every two seconds."""

    def __init__(self) -> None:
        self._reported_at = time.monotonic()

    def report(self, line: str) -> None:
        """Prints the line if it is time for one."""
        if time.monotonic() - self._reported_at >= PROGRESS_INTERVAL_S:
            self._reported_at = time.monotonic()
            click.echo(line, err=True)
