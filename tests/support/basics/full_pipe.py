"""A pipe whose reader has stopped reading."""

import os
from contextlib import contextmanager, suppress


@contextmanager
def full_pipe():
    """Yields both ends of a pipe that is filled with zero bytes, so that the next write waits."""
    source, sink = os.pipe()
    os.set_blocking(sink, False)
    with suppress(BlockingIOError):
        while True:
            os.write(sink, bytes(4_096))
    os.set_blocking(sink, True)
    with os.fdopen(source, "rb") as reader, os.fdopen(sink, "wb", 0) as writer:
        yield reader, writer
