"""Reads the input of `sign` and `verify`. A message that is too long for one call is hashed here, in pieces."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import chain
from typing import BinaryIO

import click

from qkms.cli.parameters import describe_input
from qkms.crypto.limits import MAX_DATA_BYTES, FieldRefused
from qkms_client.cli.files.data import open_input, refuse_unreadable
from qkms_client.codec.validation import convert_refusal
from qkms_client.errors import PermissionDenied, QkmsError
from qkms_client.types import PublicKey

_PIECE_BYTES = 1024 * 1024


@dataclass(frozen=True, repr=False)
class Message:
    """The arguments of the call that depend on the input's length."""

    data: bytes
    digested: bool
    context: bytes
    version: int | None


@contextmanager
def read_pieces(source: str) -> Iterator[Iterator[bytes]]:
    """Opens the input. The first piece is the whole input, unless it is too long for one call."""

    def iterate(file: BinaryIO) -> Iterator[bytes]:
        try:
            while len(piece := file.read(_PIECE_BYTES)) == _PIECE_BYTES:
                yield piece
        except OSError as error:
            raise refuse_unreadable(source, error) from None
        yield piece

    with open_input(source) as opened:
        yield iterate(opened)


def shorten(
    source: str,
    start: Message,
    rest: Iterator[bytes],
    hash_algorithm: str | None,
    fetch_public_key: Callable[[], PublicKey],
) -> Message:
    """Returns a short message as it is, and a long one as its digest.

    The digest of ML-DSA depends on the public key, so the result names that key's version.
    """
    if len(start.data) <= MAX_DATA_BYTES:
        return start
    from qkms_client.formats.digests import compute_digest  # loads the library's key types

    if start.digested:
        raise _refuse_size(source, "omit --digested, and the command hashes the file itself")
    try:
        public = fetch_public_key()
    except PermissionDenied as error:
        error.advice = "ask the operator for crypto.public_key on this key, which an input over 64 KiB needs"
        raise
    try:
        hashed = compute_digest(public, chain([start.data], rest), start.context, hash_algorithm)
    except ValueError as error:
        raise click.UsageError(f"--signature-context: {error}") from None
    if hashed is None:
        raise _refuse_size(
            source,
            "use an ML-DSA, ECDSA or RSA key, or sign the output of sha256sum, "
            f"because {public.algorithm} needs the whole message",
        )
    digest, context = hashed
    return Message(digest, True, context, public.version)


def _refuse_size(source: str, remedy: str) -> QkmsError:
    problem = f"{describe_input(source)} is larger than the limit of {MAX_DATA_BYTES} bytes; {remedy}"
    return convert_refusal(FieldRefused("message", problem, "INVALID_FIELD", limit=str(MAX_DATA_BYTES)))
