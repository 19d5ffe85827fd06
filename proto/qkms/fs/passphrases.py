"""Reads a passphrase or PIN from the content of a file, a pipe or a prompt. Pure.

A new passphrase has one form, whatever saved it. To decrypt existing data, the forms that 0.1.0 and OpenSSL
take from the same content are tried as well.
"""

import re
from collections.abc import Iterable
from unicodedata import normalize

from qkms.errors import InvalidInput
from qkms.fs.pem import is_pem
from qkms.fs.text import decode_if_text

MAX_SEAL_SECRET_BYTES = 4096
MAX_SEAL_INPUT_BYTES = 8 * MAX_SEAL_SECRET_BYTES
"""How much to read from a pipe: more than the longest secret in any encoding."""


def parse_passphrase(content: bytes, *, multiline: bool = False) -> bytes:
    """The first line of text (`multiline`: all lines) in UTF-8 and NFC; all of a binary or PEM file.

    A final line break never counts.
    """
    text = decode_if_text(content)
    if text is None:
        return _strip_line_break(content)
    lines = _split_lines(text)
    # The first line of PEM is public knowledge.
    return normalize("NFC", "\n".join(lines) if multiline or is_pem(content) else lines[0]).encode()


def check_new_passphrase(content: bytes) -> str:
    """Returns a warning for whoever sets a passphrase from `content`; empty if it is one line of text.

    Raises InvalidInput if the passphrase would be weaker than the file, or other than the one that its owner sees.
    """
    text = decode_if_text(content)
    if text is None or is_pem(content):
        return "the passphrase is not a line of UTF-8 or UTF-16 text, so the whole file is used; keep that file"
    first, *others = _split_lines(text)
    if any(map(str.strip, others)):
        raise InvalidInput(
            "the passphrase file has several lines, but only the first would protect anything; "
            "give a single line, as from `head -n 1`"
        )
    if first != first.strip():
        raise InvalidInput("the passphrase begins or ends with white space, which you would later miss; remove it")
    return ""


def list_candidates(content: bytes) -> list[bytes]:
    """The passphrases that existing data may have if it was protected with `content`, the likeliest first."""
    candidates = [
        parse_passphrase(content),
        parse_passphrase(content, multiline=True),
        cut_first_line(content),  # commands of 0.1.0
        _strip_line_break(content),  # [seal] of 0.1.0
        content.rstrip(b"\r\n"),  # [ca] of 0.1.0
        content.partition(b"\n")[0],  # openssl -passout file:
    ]
    if text := decode_if_text(content):
        line = _split_lines(text)[0]
        candidates.append(normalize("NFD", line).encode())  # set by 0.1.0 with decomposed accents
        candidates.append(normalize("NFC", line.replace("\xa0", " ").strip()).encode())  # pasted from a document
    return _deduplicate(candidates)


def list_windows_candidates(content: bytes) -> list[bytes]:
    """Returns the passphrases that 0.1.0 would have read from this one, had it been saved in a Windows file.

    With them, a backup that was made with such a file can be decrypted without that file.
    """
    text = decode_if_text(content)
    if not text:
        return []
    line = "\ufeff" + _split_lines(text)[0]
    files = (line.encode(), line.encode("utf-16-le"), f"{line}\r\n".encode("utf-16-le"))
    return _deduplicate(map(cut_first_line, files))


def list_unseal_attempts(content: bytes, *, stored_passphrase: bool, multiline: bool = False) -> list[bytes]:
    """Returns the secrets to try on a node's seal, in order. There is at least one. Raises InvalidInput.

    With `stored_passphrase`, the root store is known to have a passphrase, and all candidates are returned.
    Otherwise the first attempt may set the passphrase, or go to a token that locks after a few wrong PINs. The
    normal form is then followed only by the form of 0.1.0, if that differs.
    """
    if stored_passphrase and (candidates := list_candidates(content)):
        return _deduplicate(candidate[:MAX_SEAL_SECRET_BYTES] for candidate in candidates)
    secret = parse_passphrase(content, multiline=multiline)
    if not 1 <= len(secret) <= MAX_SEAL_SECRET_BYTES:
        raise InvalidInput(f"a secret must have 1 to {MAX_SEAL_SECRET_BYTES} bytes; this one has {len(secret)}")
    return _deduplicate([secret, cut_first_line(content)])


def cut_first_line(content: bytes) -> bytes:
    """The bytes before the first line break, without decoding."""
    return content.partition(b"\n")[0].removesuffix(b"\r")


def _strip_line_break(content: bytes) -> bytes:
    return content.removesuffix(b"\n").removesuffix(b"\r")


def _split_lines(text: str) -> list[str]:
    return re.split(r"\r*\n", text.rstrip("\r\n"))


def _deduplicate(candidates: Iterable[bytes]) -> list[bytes]:
    return list(dict.fromkeys(filter(None, candidates)))
