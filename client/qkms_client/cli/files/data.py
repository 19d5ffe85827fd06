"""Reads input from files or stdin and writes results, as raw bytes or base64."""

import base64
import binascii
import io
import os
import re
import sys
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path
from typing import Any, BinaryIO

import click

from qkms import system
from qkms.cli.parameters import STREAM, describe_input
from qkms.crypto.limits import MAX_CIPHERTEXT_BYTES, MAX_DATA_BYTES, FieldRefused
from qkms.fs.bounded import MAX_INPUT_BYTES, InputTooLarge, read_bounded
from qkms.fs.text import detect_encoding
from qkms_client.cli.files.output_files import FileOutput, Output
from qkms_client.cli.printing.output import print_json, print_record
from qkms_client.codec.validation import convert_refusal

_STDIN_USED = f"{__name__}.stdin_used"
_FIELDS = {
    "plaintext": (MAX_DATA_BYTES, "use qkms encrypt-file, which takes any size"),
    "ciphertext": (MAX_CIPHERTEXT_BYTES, "use qkms decrypt-file or rewrap-file for the output of encrypt-file"),
    "data": (MAX_DATA_BYTES, "give its hash instead"),
}
_TEXT_GROWTH = 8
"""Room for base64 with white space, in UTF-32."""
_TERMINAL_LINE_BYTES = 4095
_TYPED_LINE = re.compile(rb"[^\x00-\x08\x0a-\x1f]*\n?")


class _Terminal(io.RawIOBase):
    """Input from a terminal. Each read gives one line, of which Linux silently drops what exceeds its limit."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor

    def readable(self) -> bool:
        return True

    def isatty(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        if (size := os.readv(self._descriptor, [buffer])) >= _TERMINAL_LINE_BYTES:
            raise refuse_terminal_input("has cut a long line")
        return size


@contextmanager
def open_input(source: str) -> Iterator[BinaryIO]:
    """Opens a file, or stdin for "-". Raises click.UsageError, also if the command has already used stdin."""
    with _open(source) as file:
        # On Windows, only Python's own stream reads a console as UTF-8.
        yield io.BufferedReader(_Terminal(file.fileno())) if file.isatty() and not system.IS_WINDOWS else file


def _open(source: str) -> AbstractContextManager[BinaryIO]:
    if source != STREAM:
        try:
            return Path(source).open("rb")
        except (OSError, ValueError) as error:
            raise refuse_unreadable(source, error) from None
    if ctx := click.get_current_context(silent=True):
        if ctx.meta.get(_STDIN_USED):
            raise click.UsageError("only one input can come from stdin (-); name a file for the others")
        ctx.meta[_STDIN_USED] = True
    return nullcontext(sys.stdin.buffer)


def refuse_terminal_input(effect: str = "alters line ends and binary data") -> click.UsageError:
    """Returns the error for an input that must arrive unchanged."""
    return click.UsageError(
        f"the input is a terminal, which {effect}; use a file or a pipe. With ssh, docker or kubectl, omit -t"
    )


def read_data(source: str, *, encoded: bool, field: str = "") -> bytes:
    """Reads a file, or stdin for "-". `encoded`: the content is base64, with any white space.

    `field`: the field of a request that gets the data. Beyond its limit, this raises the error of a node.
    Raises click.UsageError if the file cannot be read, is too large or is not base64.
    """
    limit, remedy = _FIELDS[field] if field else (MAX_INPUT_BYTES, "")
    with open_input(source) as file:
        try:
            data = read_bounded(file, limit * _TEXT_GROWTH if encoded and field else limit)
        except InputTooLarge as error:
            if not field:
                raise refuse_unreadable(source, error) from None
            problem = f"{describe_input(source)} is larger than the limit of {limit} bytes; {remedy}"
            code = "PLAINTEXT_TOO_LARGE" if field == "plaintext" else "INVALID_FIELD"
            raise convert_refusal(FieldRefused(field, problem, code, limit=str(limit))) from None
        except OSError as error:
            raise refuse_unreadable(source, error) from None
        if field == "plaintext" and not encoded and file.isatty() and not _TYPED_LINE.fullmatch(data):
            raise refuse_terminal_input()
    if not encoded:
        return data
    try:
        return base64.b64decode("".join(data.decode(detect_encoding(data)).split()), validate=True)
    except binascii.Error, ValueError:
        # Not chained: the input may be a secret.
        raise click.UsageError(f"{describe_input(source)} is not base64; omit --base64 for raw bytes") from None


def write_result(out: Output, data: bytes, shown: Mapping[str, object], *, as_json: bool) -> None:
    """Writes a result to its output. With `as_json`, stdout gets `shown` as an object instead."""
    if as_json:
        print_json(shown)
    if not as_json or isinstance(out, FileOutput):
        out.write(data)


def write_results(
    files: Mapping[str, Output], results: Mapping[str, bytes], shown: dict[str, str | int], *, as_json: bool
) -> None:
    """Writes results to their files, and prints `shown` followed by the results without a file, in base64.

    If one of the files is stdout, it prints on stderr.
    """
    for name, data in results.items():
        if name in files:
            files[name].write(data)
        elif data:
            shown[name] = text(data)
    print_record(shown, as_json=as_json, err=not all(isinstance(out, FileOutput) for out in files.values()))


def keep_secret_off_stderr(ciphertext_out: str | None, secret_out: str | None, option: str) -> None:
    """Raises click.UsageError if `write_results` would print a secret on stderr, which often ends up in logs."""
    if ciphertext_out == STREAM and secret_out is None:
        raise click.UsageError(f"--ciphertext-out - leaves no room for the secret on stdout; add {option} FILE")


def text(data: bytes) -> str:
    """Encodes bytes as base64 text."""
    return base64.b64encode(data).decode("ascii")


def refuse_unreadable(source: str, error: OSError | ValueError) -> click.UsageError:
    """Returns the error for an input that cannot be opened or read."""
    why = error.strerror if isinstance(error, OSError) else "not a valid file name"
    return click.UsageError(f"cannot read {describe_input(source)}: {why}")
