"""Paths in configuration files: relative to a folder, or to a home directory with a leading ~."""

from pathlib import Path

from qkms.fs import lookup
from qkms.fs.redaction import may_be_secret


def refuse_secret(folder: Path, text: str) -> None:
    """Raises ValueError if `text` names no file and looks like a secret, which later messages would repeat."""
    if may_be_secret(text) and not lookup.is_visible(folder / text, follow_symlinks=False):
        raise ValueError(
            "looks like a secret or the content of a file, not like a path; save it in a file and give that "
            "file's path (if it is a path, begin it with ./)"
        )


def configured_path(folder: Path, text: str) -> Path:
    """Resolves `text` relative to `folder`. Raises ValueError if it is empty, a secret, or has an unknown ~.

    If a file with the literal name exists, including its ~, it is used: older releases, which did not expand ~,
    may have created it.
    """
    if not text:
        raise ValueError("the path is empty; write . for the folder itself")
    refuse_secret(folder, text)
    literal = folder / text
    try:
        return literal if not text.startswith("~") or lookup.exists(literal) else Path(text).expanduser()
    except OSError as error:
        raise ValueError(f"{literal}: {error.strerror}; write the full path") from None
    except RuntimeError:
        raise ValueError(f"{text!r}: there is no such home directory; write the full path") from None
