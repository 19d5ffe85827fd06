"""Checks single values of a profile. Every error names the field, and none quotes a secret."""

import re
from pathlib import Path

from qkms.fs.paths import refuse_secret
from qkms.fs.redaction import redact
from qkms.key_ids import BASIC_NAME
from qkms_client.errors import ProfileInvalid

ADDRESS = re.compile(r"(\[[0-9a-fA-F:.]+\]|[^:@\s\[\]]+):([0-9]{1,5})")


def is_address(value: object) -> bool:
    """Whether it is "host:port"."""
    match = ADDRESS.fullmatch(value) if isinstance(value, str) else None
    return match is not None and 1 <= int(match[2]) <= 65535


def is_site(value: object) -> bool:
    """Whether it can be the name of a site."""
    return isinstance(value, str) and re.fullmatch(BASIC_NAME, value) is not None


def parse_path(field: str, text: str, folder: Path) -> Path:
    """Returns the path as it is written. Raises ProfileInvalid for a secret in its place."""
    try:
        refuse_secret(folder, text)
    except ValueError as error:
        raise ProfileInvalid(f"{field}: {error}") from None
    return Path(text)


def parse_file(field: str, value: object, folder: Path) -> Path:
    """Returns the absolute path of a file, which need not exist. Raises ProfileInvalid."""
    if not isinstance(value, str | Path) or not Path(value).name or "\0" in str(value):
        raise ProfileInvalid(f"{field}: {quote(value)} is not the path of a file")
    try:
        return (folder / parse_path(field, str(value), folder).expanduser()).absolute()
    except RuntimeError:
        raise ProfileInvalid(f"{field}: {quote(value)}: no such user") from None


def quote(value: object) -> str:
    """The value for a message, unless it may be a secret."""
    if isinstance(value, str):
        return repr(redact(value))
    return repr(value) if isinstance(value, int | float | None) else f"a value of type {type(value).__name__}"
