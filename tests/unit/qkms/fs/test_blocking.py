"""Streams that pause lose nothing, and keep their flags."""

import io
import os
import pty
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from basics.pausing import PausingSink, PausingSource, feed_slowly
from qkms.fs.blocking import read_descriptor, wrap_source, wrap_target, write_all

CONTENT = b"first line\n" + bytes(range(256)) * 1_000
REPAIR = "import sys; from qkms.cli.exits import repair_streams; repair_streams(); "


def test_a_source_needs_only_read_and_is_not_read_ahead():
    source = PausingSource(CONTENT)
    assert wrap_source(source).readline(5) == b"first"
    assert wrap_source(source).readline() == b" line\n"
    assert wrap_source(source).read(20_000) == CONTENT[11:20_011]
    assert wrap_source(source).read() == CONTENT[20_011:]


def test_a_source_that_returns_too_much_is_refused():
    with pytest.raises(ValueError, match="must not return more"):
        wrap_source(SimpleNamespace(read=lambda _: b"abc")).read(2)


@pytest.mark.parametrize("buffering", [0, -1])
def test_a_line_is_read_across_pauses(buffering):
    reader, writer = os.pipe()
    os.set_blocking(reader, False)
    with os.fdopen(reader, "rb", buffering) as file, ThreadPoolExecutor() as pool:
        line = pool.submit(wrap_source(file).readline, 100)
        feed_slowly(writer, b"first line\n", line.done)
        assert line.result() == b"first line\n"


def test_a_descriptor_is_read_to_its_end():
    reader, writer = os.pipe()
    os.set_blocking(reader, False)
    with os.fdopen(os.dup(reader)), ThreadPoolExecutor() as pool:
        secret = pool.submit(read_descriptor, reader, 100)
        feed_slowly(writer, b"correct horse", secret.done)
        assert secret.result() == b"correct horse"


def test_a_sink_gets_everything_once():
    write_all(sink := PausingSink(), CONTENT)
    assert sink.content == CONTENT


def test_a_sink_need_not_return_a_count_or_accept_a_flush():
    parts = []
    write_all(SimpleNamespace(write=parts.append, flush=io.RawIOBase().fileno), CONTENT)
    assert parts == [CONTENT]


@pytest.mark.parametrize("buffering", [0, -1])
def test_a_full_pipe_gets_everything_before_the_block_ends(buffering):
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    with (
        os.fdopen(reader, "rb") as other,
        ThreadPoolExecutor() as pool,
        os.fdopen(writer, "wb", buffering) as file,
    ):
        received = pool.submit(other.read, len(CONTENT) + 3)
        with wrap_target(file) as target:
            target.write(CONTENT)
            target.write(b"end")
        assert received.result() == CONTENT + b"end"


@pytest.mark.parametrize("unbuffered", ["", "1"])
@pytest.mark.parametrize("name", ["stdout", "stderr"])
def test_standard_streams_wait(name, unbuffered):
    (stdin, feeder), (drain, output) = os.pipe(), os.pipe()
    os.set_blocking(stdin, False)
    os.set_blocking(output, False)
    text = CONTENT[:100_000].hex().encode()
    with (
        subprocess.Popen(
            [sys.executable, "-c", f"{REPAIR} sys.{name}.write(sys.stdin.readline())"],
            stdin=stdin,
            env=os.environ | {"PYTHONUNBUFFERED": unbuffered},
            **{name: output},
        ) as process,
        os.fdopen(drain, "rb") as received,
    ):
        os.close(output)
        feed_slowly(feeder, text, lambda: process.poll() is not None)
        assert not os.get_blocking(stdin)
        os.close(stdin)
        assert received.read() == text
    assert process.returncode == 0


def test_a_prompt_waits_at_a_non_blocking_terminal():
    keyboard, terminal = pty.openpty()
    os.set_blocking(terminal, False)
    command = [sys.executable, "-c", f"{REPAIR} sys.exit(sum(int(input('?')) for _ in range(5)))"]
    with subprocess.Popen(command, stdin=terminal, stdout=terminal, stderr=terminal) as process:
        for _ in range(5):
            while os.read(keyboard, 1) != b"?":
                pass
            os.write(keyboard, b"2\n")
    os.close(keyboard)
    os.close(terminal)
    assert process.returncode == 10
