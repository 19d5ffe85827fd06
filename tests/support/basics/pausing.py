"""Sources and sinks that pause, as non-blocking streams do."""

import array
import fcntl
import io
import os
import termios
import time
from itertools import cycle


class PausingSource:
    """Has only `read`, which returns short parts, and between them None or BlockingIOError."""

    def __init__(self, content):
        self._content = io.BytesIO(content)
        self._steps = cycle([None, 1, 7, BlockingIOError, *[5_000] * 20])

    def read(self, size):
        step = next(self._steps)
        if step is BlockingIOError:
            raise BlockingIOError
        return step and self._content.read(min(step, size))


class PausingSink(io.RawIOBase):
    """Takes short parts, and between them returns None or raises BlockingIOError."""

    def __init__(self):
        self.content = b""
        self._steps = cycle([None, 1, 0, BlockingIOError, *[5_000] * 20])

    def write(self, data):
        step = next(self._steps)
        if step is None:
            return None
        part = bytes(data[: 3 if step is BlockingIOError else step])
        self.content += part
        if step is BlockingIOError:
            raise BlockingIOError(0, "full", len(part))
        return len(part)


def count_unread(pipe):
    count = array.array("i", [0])
    fcntl.ioctl(pipe, termios.FIONREAD, count)
    return count[0]


def feed_slowly(pipe, content, has_ended):
    """Writes in parts, each once the reader has emptied the pipe, and closes it."""
    step = len(content) // 8 + 1
    starts = sorted({0, 1, *range(2, len(content), step)})
    with os.fdopen(pipe, "wb") as file:
        for start, end in zip(starts, [*starts[1:], None], strict=True):
            file.write(content[start:end])
            file.flush()
            while count_unread(pipe):
                if has_ended():
                    return
                time.sleep(0.005)
