"""`qkms rewrap-file`: re-encrypts many ciphertexts with the primary version; shows progress, can resume."""

import base64
import binascii
import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from io import RawIOBase
from itertools import chain
from pathlib import Path

import click

from qkms.cli.parameters import STREAM, describe_input
from qkms_client.cli import options
from qkms_client.cli.batch_lines import read_lines
from qkms_client.cli.data import open_input, pairs
from qkms_client.cli.options import Settings
from qkms_client.cli.output import print_json
from qkms_client.cli.output_files import Output

PROGRESS_INTERVAL_S = 2.0


@click.command("rewrap-file")
@click.argument("key")
@click.argument("source", type=options.FileName())
@click.option(
    "--out",
    "target",
    type=options.FileName(),
    required=True,
    help="New file, in the same format; with --resume, the unfinished one.",
)
@click.option("--resume", is_flag=True, help="Continue after the last complete line of the output.")
@click.option(
    "--in-flight", type=click.IntRange(1, 64), default=8, show_default=True, help="Number of concurrent calls."
)
@options.context
@click.option("--aad", default="", help="The --aad given to encrypt.")
@options.common
def rewrap_file(
    settings: Settings,
    key: str,
    source: str,
    target: str,
    resume: bool,
    in_flight: int,
    context: tuple[str, ...],
    aad: str,
) -> None:
    """Re-encrypt a file of ciphertexts with the primary version.

    SOURCE has one ciphertext per line, in base64. The output keeps the order; ciphertexts of the primary
    version are copied. Progress goes to stderr. If the command is interrupted, run it again with --resume.

    \b
    Example:
      qkms rewrap-file payments secret.b64 --out secret.b64.new --context tenant=7
    """
    context_pairs = pairs(context, "--context")
    if resume and target == STREAM:
        raise click.UsageError("--resume needs the unfinished file as --out, not stdout (-)")
    total = _count_lines(source)
    if STREAM not in (source, target) and Path(target).exists() and Path(target).samefile(source):
        raise click.UsageError(f"{target} is the input itself; choose a new file")
    done = _count_finished_lines(Path(target)) if resume else 0
    changed = 0
    reported_at = time.monotonic()
    with _open_output(target, resume) as write, settings.client() as client:
        rewrapped = client.rewrap_all(
            key, ciphertexts(source, done), context=context_pairs, aad=aad.encode(), in_flight=in_flight
        )
        for result in rewrapped:
            write(base64.b64encode(result.ciphertext) + b"\n")
            done += 1
            changed += result.source_version != result.version
            if time.monotonic() - reported_at >= PROGRESS_INTERVAL_S:
                reported_at = time.monotonic()
                click.echo(f"{done} done" if total is None else f"{done} of {total}", err=True)
    total = done if total is None else total
    if settings.json:
        print_json({"total": total, "done": done, "changed": changed}, err=target == STREAM)
    else:
        click.echo(f"{done} of {total} ciphertexts, {changed} re-encrypted with the primary version", err=True)


def ciphertexts(source: str, skipped: int) -> Iterator[bytes]:
    """Yields the ciphertexts of a file or stdin, without the first `skipped`. Raises click.UsageError."""
    with open_input(source) as file:
        for number, line in enumerate(chain.from_iterable(read_lines(file)), start=1):
            if number <= skipped:
                continue
            if line is None:
                raise click.UsageError(f"{describe_input(source)}: line {number} is too long for a ciphertext")
            try:
                yield base64.b64decode(line.strip(), validate=True)
            except (binascii.Error, ValueError):
                raise click.UsageError(f"{describe_input(source)}: line {number} is not base64") from None


def _count_lines(source: str) -> int | None:
    """None for a stream, which can be read only once. Raises click.UsageError."""
    if source == STREAM or Path(source).is_fifo():
        return None
    with open_input(source) as file:
        return sum(map(len, read_lines(file))) if file.seekable() else None


@contextmanager
def _open_output(target: str, resume: bool) -> Iterator[Callable[[bytes], None]]:
    """Yields a function that writes a line."""
    if target == STREAM:
        yield Output(encoded=False).write
        return
    with _open_file(Path(target), resume) as file:
        yield lambda line: _append(file, line, Path(target))


def _append(file: RawIOBase, line: bytes, target: Path) -> None:
    try:
        while line:
            line = line[file.write(line) or 0 :]
    except OSError as error:
        click.echo(
            "qkms: the lines written so far are complete; free some space and run it again with --resume", err=True
        )
        raise OSError(error.errno, error.strerror, str(target)) from None


def _count_finished_lines(target: Path) -> int:
    """Counts the complete lines of an unfinished output, and cuts off a partial line at its end."""
    if not target.exists():
        return 0
    data = target.read_bytes()
    whole = data.rfind(b"\n") + 1
    if whole < len(data):
        os.truncate(target, whole)
    return data.count(b"\n")


def _open_file(target: Path, resume: bool) -> RawIOBase:
    flags = os.O_WRONLY | os.O_CREAT | (os.O_APPEND if resume else os.O_EXCL)
    try:
        return os.fdopen(os.open(target, flags, 0o600), "wb", buffering=0)
    except FileExistsError as error:
        raise click.UsageError(f"{target} already exists; choose another file, or --resume") from error
    except OSError as error:
        raise click.UsageError(f"cannot write {target}: {error.strerror}") from error
