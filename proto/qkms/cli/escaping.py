"""Escapes control characters in all text on stdout and stderr. Binary results go to `buffer`, unchanged.

A stream cannot tell a line feed in a value from the end of a line: `output.table` and `output.print_lines` can.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from typing import IO, Any, TextIO, cast

import click

from qkms.printable import escape_controls


class _EscapedStream:
    """Proxy of a text stream that lets no control character pass but the line feed."""

    encoding = "utf-8"  # click bypasses a stream that reports ASCII

    def __init__(self, stream: IO[str]) -> None:
        self.unescaped = stream

    def write(self, text: str) -> int:
        self.unescaped.write("\n".join(map(escape_controls, text.split("\n"))))
        return len(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.unescaped, name)


@contextmanager
def escape_streams() -> Iterator[None]:
    """Escapes what is printed inside the block."""
    stdout = click.open_file("-", "w", errors=None)  # UTF-8 in place of ASCII, which keeps JSON valid
    with (
        redirect_stdout(cast(TextIO, _EscapedStream(stdout))),
        redirect_stderr(cast(TextIO, _EscapedStream(sys.stderr))),
    ):
        yield


def bypass_escaping(stream: TextIO) -> TextIO:
    """Returns the stream for the program's own terminal codes, such as those of a progress bar."""
    return getattr(stream, "unescaped", stream)
