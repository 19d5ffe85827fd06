"""Keeps a secret out of messages when it was given in the wrong place, usually instead of a file name."""

import re
from pathlib import Path

from qkms.fs import lookup

HIDDEN = "<hidden: may be a secret>"

_KEY_OR_SHARE = re.compile(
    r'-----BEGIN[A-Z0-9 ]* PRIVATE KEY|(?i:qkmsr1-[a-z2-7-]{32})|^\s*\{(?=.*"kty").*"[dk]"\s*:', re.DOTALL
)
_SUSPECT = re.compile(r"\n|-----BEGIN|qkms\.[\w-]{43}|^(?!\w:\\)(\w+://|[^/:]+:).*@|^(0x)?[0-9a-fA-F]{32,}$")
_JWT = re.compile(r"\beyJ[\w-]{8,}\.[\w-]+\.")
_BASE64 = re.compile(r"[A-Za-z0-9+/_-]{22,}={0,2}")


def is_key_or_share(text: str) -> bool:
    """Whether `text` certainly contains a private key (PEM or JWK) or a recovery share."""
    return _KEY_OR_SHARE.search(text) is not None


def is_jwt(text: str) -> bool:
    """Whether `text` contains a JSON Web Token."""
    return _JWT.search(text) is not None


def may_be_secret(text: str) -> bool:
    """Whether `text` looks like a key, a share, a token or a URL with credentials rather than a name."""
    if is_key_or_share(text) or is_jwt(text) or _SUSPECT.search(text):
        return True
    if not _BASE64.fullmatch(text):
        return False
    if (
        text.startswith("/")
        and (top := text.split("/")[1])
        and lookup.is_visible(f"/{top}", follow_symlinks=False)
    ):
        return False
    # Random base64 has about 40% of each case; names have far fewer of one.
    return text.endswith("=") or min(sum(map(str.isupper, text)), sum(map(str.islower, text))) > len(text) / 5


def redact(text: str) -> str:
    """Returns `text` for a message, or a placeholder if it may be a secret."""
    return HIDDEN if may_be_secret(text) and not lookup.is_visible(text, follow_symlinks=False) else text


def describe_secret_file(name: str | Path) -> str:
    """Names the file of a passphrase or key only if it exists: any other name may be the secret itself."""
    return str(name) if lookup.is_visible(name, follow_symlinks=False) else HIDDEN
