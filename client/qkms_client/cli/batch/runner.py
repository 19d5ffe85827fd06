"""Runs `--batch`: sends input lines in batches and writes the results in order, with bounded memory."""

import os
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click

from qkms import system
from qkms.batchable import MAX_BATCH_BYTES, MAX_BATCH_ITEMS
from qkms.cli.parameters import STREAM
from qkms.plurals import count_of
from qkms_client import batch
from qkms_client.batch import Item
from qkms_client.cli.batch.lines import (
    DECRYPT,
    ENCRYPT,
    INPUT_INVALID,
    LineFormat,
    LineInvalid,
    LineItem,
    format_error,
    format_failure,
    format_line,
    line_id,
    parse_line,
    read_lines,
)
from qkms_client.cli.clients.crypto_client import CryptoClient
from qkms_client.cli.files.data import open_input, text
from qkms_client.cli.files.output_files import Output
from qkms_client.cli.options import Settings
from qkms_client.cli.printing.failure import SOME_FAILED
from qkms_client.cli.printing.output import print_json
from qkms_client.cli.printing.progress import PROGRESS_INTERVAL_S
from qkms_client.consistency import Consistency
from qkms_client.errors import QkmsError, Retryable
from qkms_client.types import Encrypted
from qkms_client.types.secret import Decrypted

BLANK = b"\n"
"""The response to a blank line, which is no item."""


@dataclass(frozen=True)
class BatchOperation:
    """Turns items into calls and results into lines. `context`, `aad`: defaults for items without them."""

    form: LineFormat
    item: Callable[[LineItem], Item[Any]]
    result: Callable[[Any], Mapping[str, Any]]
    context: Mapping[str, str]
    aad: bytes


def encryption(
    key: str, context: Mapping[str, str], aad: bytes, consistency: Consistency | None
) -> BatchOperation:
    """The work of `qkms encrypt --batch`."""

    def item(line: LineItem) -> Item[Encrypted]:
        return batch.encrypt(key, line.data, context=line.context, aad=line.aad, consistency=consistency)

    def result(encrypted: Encrypted) -> dict[str, str | int]:
        return {
            "ciphertext": text(encrypted.ciphertext),
            "version": encrypted.version,
            "grade": encrypted.grade.name,
        }

    return BatchOperation(ENCRYPT, item, result, context, aad)


def decryption(
    key: str,
    version: int | None,
    context: Mapping[str, str],
    aad: bytes,
    consistency: Consistency | None,
    *,
    as_text: bool,
) -> BatchOperation:
    """The work of `qkms decrypt --batch`. `version`: default for items without one.

    `as_text`: return plaintexts in UTF-8 as `text`, and others as `plaintext` in base64.
    """

    def item(line: LineItem) -> Item[Decrypted]:
        number = version if line.version is None else line.version
        return batch.decrypt(
            key, line.data, version=number, context=line.context, aad=line.aad, consistency=consistency
        )

    def result(decrypted: Decrypted) -> dict[str, str | int]:
        if as_text:
            with suppress(UnicodeDecodeError):
                return {"text": decrypted.plaintext.decode(), "version": decrypted.version}
        return {"plaintext": text(decrypted.plaintext), "version": decrypted.version}

    return BatchOperation(DECRYPT, item, result, context, aad)


class _Progress:
    def __init__(self) -> None:
        self.lines = self.items = self.failed = 0
        self._begun = self._reported_at = time.monotonic()
        self._shown = sys.stderr.isatty()

    def add(self, responses: Sequence[bytes], failures: int) -> None:
        self.lines += len(responses)
        self.items += len(responses) - responses.count(BLANK)
        self.failed += failures
        now = time.monotonic()
        if self._shown and now - self._reported_at >= PROGRESS_INTERVAL_S:
            self._reported_at = now
            rate = self.items / (now - self._begun)
            click.echo(f"{count_of(self.items, 'item')}, {self.failed} failed, {rate:.0f} per second", err=True)


def run(settings: Settings, source: str, target: str, operation: BatchOperation, *, encoded: bool) -> None:
    """Processes all lines. `encoded`: --base64 was given.

    Raises QkmsError if the cluster cannot serve, SystemExit if items failed, click.UsageError.
    """
    if encoded:
        raise click.UsageError("omit --base64: --batch always uses base64")
    progress = _Progress()
    with open_input(source) as lines, _open_output(target) as write, settings.crypto_client() as client:
        for some in read_lines(lines):
            for chunk in chunks(some):
                responses, failures = _process(client, chunk, operation, progress.lines)
                try:
                    write(b"".join(responses))
                except OSError:
                    _report_position(progress.lines)
                    raise
                progress.add(responses, failures)
    if settings.json:
        print_json({"items": progress.items, "failed": progress.failed}, err=target == STREAM)
    elif progress.failed:
        click.echo(
            f"qkms: {progress.failed} of {count_of(progress.items, 'item')} failed; their output lines say why",
            err=True,
        )
    if progress.failed:
        raise SystemExit(SOME_FAILED)


def chunks(lines: Sequence[bytes | None]) -> Iterator[Sequence[bytes | None]]:
    """Splits lines into batches that should fit into a message, judging by their lengths."""
    begin = 0
    size = 0
    for number, line in enumerate(lines):
        length = len(line or b"")
        if number > begin and (number - begin == MAX_BATCH_ITEMS or size + length > MAX_BATCH_BYTES):
            yield lines[begin:number]
            begin = number
            size = 0
        size += length
    yield lines[begin:]


def _process(
    client: CryptoClient, lines: Sequence[bytes | None], operation: BatchOperation, done: int
) -> tuple[list[bytes], int]:
    """Returns the output lines and the number of failures. Raises Retryable if every call ended with one."""
    failures = 0
    items: dict[int, LineItem] = {}
    responses: dict[int, bytes] = {}
    for number, line in enumerate(lines):
        if line is not None and not line.strip():
            responses[number] = BLANK
            continue
        try:
            items[number] = parse_line(line, operation.form, operation.context, operation.aad)
        except LineInvalid as problem:
            failures += 1
            responses[number] = format_failure(INPUT_INVALID, str(problem), line_id(line))
    results = client.batch([operation.item(item) for item in items.values()]) if items else []
    unserved = [result for result in results if isinstance(result, Retryable)]
    if unserved and len(unserved) == len(results):
        _report_position(done)
        raise unserved[0]
    for (number, item), result in zip(items.items(), results, strict=True):
        if isinstance(result, QkmsError):
            failures += 1
            responses[number] = format_error(result, item.echo)
        else:
            responses[number] = format_line({**item.echo, **operation.result(result)})
    return [responses[number] for number in range(len(lines))], failures


def _report_position(lines: int) -> None:
    click.echo(
        f"qkms: {count_of(lines, 'line is', 'lines are')} done; continue with the input after line {lines}",
        err=True,
    )


@contextmanager
def _open_output(target: str) -> Iterator[Callable[[bytes], None]]:
    """Yields a function that writes output lines. If a write to a file fails, no partial line remains."""
    if target == STREAM:
        yield Output(encoded=False).write
        return
    try:
        descriptor = system.create_file(Path(target))
    except FileExistsError:
        raise click.UsageError(f"{target} already exists; choose another file") from None
    except OSError as error:
        raise click.UsageError(f"cannot write {target}: {error.strerror}") from None

    def write(lines: bytes) -> None:
        whole = file.tell()
        try:
            rest = memoryview(lines)
            while rest:
                rest = rest[file.write(rest) :]
        except OSError as error:
            file.truncate(whole)
            raise OSError(error.errno, error.strerror, target) from None

    with os.fdopen(descriptor, "wb", buffering=0) as file:
        yield write
