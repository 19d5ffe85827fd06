"""Reads setup files, and checks all that can be checked without the cluster."""

import re
import tomllib
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from qkms.fs.bounded import InputTooLarge, read_file
from qkms.fs.installation import advise_extra
from qkms.fs.text import detect_encoding
from qkms.key_ids import KEY_ID_RULE, is_basic, is_key_id
from qkms_client.errors import SetupInvalid
from qkms_client.setup import values as v
from qkms_client.setup.fields import FIELDS, OWNED, REQUIRED, Records, Settings, rename_principals

MAX_FILE_BYTES = 4 * 1024 * 1024
MAX_RECORDS = 10_000
SHORT_PRINCIPAL = re.compile("(service|operator|approver|auditor|node|sae|kmip)/")
"""Begins a principal that is written without its trust domain."""

_PREFIX = re.compile(r"\*|[a-z0-9][a-z0-9._-]{0,47}")


@dataclass
class Setup:
    """The content of one or more files.

    Attributes:
        sources: The file of each record.
        omitted: The fields that the file leaves out of each record.
    """

    prefixes: list[str] = field(default_factory=list)
    records: Records = field(default_factory=dict)
    sources: dict[str, str] = field(default_factory=dict)
    omitted: dict[str, list[str]] = field(default_factory=dict)

    def owns(self, name: str) -> bool:
        """Whether a record's name is under one of the prefixes."""
        return any(is_under(prefix, name.partition("/")[2]) for prefix in self.prefixes)

    def refuse(self, name: str, problem: str) -> SetupInvalid:
        """Returns the error for a record of the files."""
        return SetupInvalid(f"{self.sources[name]}: {name}: {problem}")


def is_under(prefix: str, record_id: str) -> bool:
    """`shop` has `shop`, `shop.api` and `shop:api`, but not `shop-eu`, which may be another team's."""
    if prefix == "*" or not prefix[-1].isalnum():
        return record_id.startswith(prefix.strip("*"))
    return record_id == prefix or record_id.startswith((f"{prefix}.", f"{prefix}:"))


def check_prefix(prefix: Any) -> str:
    """Returns a valid prefix. Raises ValueError."""
    if not isinstance(prefix, str) or not _PREFIX.fullmatch(prefix):
        raise ValueError('must be up to 48 lower-case letters, digits and . _ -, such as "shop"; or "*" for all')
    return prefix


def read_setup(paths: Iterable[Path], trust_domain: str) -> Setup:
    """Reads the files as one setup. `trust_domain` is empty if it is unknown. Raises SetupInvalid."""
    setup = Setup()
    for path in paths:
        try:
            _add_file(setup, path, trust_domain)
        except ValueError as error:
            raise SetupInvalid(f"{path}: {error}") from None
    if not setup.prefixes:
        raise SetupInvalid("no setup file is given")
    return setup


def parse_toml(content: bytes) -> dict[str, Any]:
    """Parses a file as any editor or shell may have saved it. Raises ValueError."""
    try:
        return tomllib.loads(_decode(content))
    except tomllib.TOMLDecodeError as error:
        has_curly_quotes = "\u201c" in error.doc or "\u201d" in error.doc
        hint = '; replace typographic quotes with "' if has_curly_quotes else ""
        raise ValueError(f"cannot be read: {error}{hint}") from None
    except RecursionError:
        raise ValueError("cannot be read: nested too deeply") from None


def _decode(content: bytes) -> str:
    try:
        return content.decode(detect_encoding(content))
    except UnicodeDecodeError:
        raise ValueError("is not UTF-8 text; save it as UTF-8") from None


def _read_bytes(path: Path) -> bytes:
    try:
        return read_file(path, MAX_FILE_BYTES)
    except InputTooLarge:
        raise ValueError(f"is larger than the limit of {MAX_FILE_BYTES >> 20} MiB") from None
    except OSError as error:
        raise ValueError(f"cannot be read: {error.strerror}") from None


def _add_file(setup: Setup, path: Path, trust_domain: str) -> None:
    content = parse_toml(_read_bytes(path))
    if "prefix" not in content:
        raise ValueError('prefix: is missing; begin the file with the names that it owns, as in prefix = "shop"')
    prefix = v.within("prefix", check_prefix, content.pop("prefix"))
    setup.prefixes.append(prefix)
    for kind, entries in content.items():
        if kind not in FIELDS:
            raise ValueError(f"unknown section {kind[:80]}; the sections are {', '.join(FIELDS)}")
        if not isinstance(entries, dict):
            raise ValueError(f"{kind}: write each entry as a table [{kind}.NAME]")
        if len(setup.records) + len(entries) > MAX_RECORDS:
            raise ValueError(f"exceeds the limit of {MAX_RECORDS} records in one run; split it by prefix")
        for record_id, entry in entries.items():
            name = f"{kind}/{record_id[:256]}"
            if name in setup.records:
                raise ValueError(f"{name}: is also in {setup.sources[name]}")
            v.within(name, partial(_check_id, kind, prefix), record_id)
            setup.records[name] = v.within(name, partial(_read_entry, kind, path.parent, trust_domain), entry)
            setup.sources[name] = str(path)
            setup.omitted[name] = [each for each in FIELDS[kind] if each not in entry]


def _check_id(kind: str, prefix: str, record_id: str) -> None:
    if kind == "keys":
        if not is_key_id(record_id):
            raise ValueError(f"a key id is {KEY_ID_RULE}")
    elif not is_basic(record_id):
        raise ValueError(
            "a name has up to 63 lower-case letters, digits and . _ -, with none of those at its ends"
        )
    elif kind == "tenants" and "." in record_id:
        raise ValueError("a tenant's name has no dot")
    elif kind in OWNED and not is_under(prefix, record_id):
        example = f"{prefix} or {prefix}.NAME" if prefix[-1].isalnum() else f"{prefix}NAME"
        raise ValueError(
            f"is outside the prefix, so it would stay in force if you deleted it from the file; name it {example}"
        )


def _read_entry(kind: str, folder: Path, trust_domain: str, entry: Any) -> Settings:
    fields = FIELDS[kind]
    required = tuple(name for name, each in fields.items() if each.default is REQUIRED)
    given = v.read_table(entry, {name: each.parse for name, each in fields.items()}, required)
    settings = {name: given.get(name, each.default) for name, each in fields.items()}
    settings = rename_principals(settings, partial(_complete_principal, trust_domain))
    return _read_issuer(settings, folder, trust_domain) if kind == "issuers" else settings


def _complete_principal(trust_domain: str, pattern: str) -> str:
    if not SHORT_PRINCIPAL.match(pattern):
        return pattern
    if not trust_domain:
        raise ValueError(f"your certificate names no trust domain, so write {pattern} with spiffe://DOMAIN/")
    return f"spiffe://{trust_domain}/{pattern}"


def _read_issuer(settings: Settings, folder: Path, trust_domain: str) -> Settings:
    if not re.match(f"spiffe://{re.escape(trust_domain) or '[^/]+'}/service/.", settings["principal"]):
        raise ValueError("principal: must begin with service/, because a login names only services")
    if settings["jwks"] and (settings["jwks_url"] or settings["ca"]):
        raise ValueError("jwks: nodes fetch nothing with it, so leave out jwks_url and ca")
    source = "jwks_url" if settings["jwks_url"] else "url"
    if not settings["jwks"] and not settings[source].startswith("https://"):
        raise ValueError(f"{source}: must begin with https://, unless you give the keys by jwks")
    for name, normalize in (("jwks", _normalize_keys), ("ca", _normalize_ca)):
        if given := settings[name]:
            is_content = given.lstrip().startswith(("{", "-----"))
            text = given if is_content else v.within(f"{name}: {given[:200]}", _read_text, folder / given)
            settings[name] = v.within(name, normalize, text)
    return settings


def _read_text(path: Path) -> str:
    return _decode(_read_bytes(path))


def _normalize_keys(text: str) -> str:
    try:
        from qkms.issuers.jwks import JwksInvalid, normalize_keys  # needs the extra
    except ModuleNotFoundError:
        raise ValueError(f"needs the package pyjwt; {advise_extra('jwt')}") from None
    try:
        return normalize_keys(text)
    except JwksInvalid as error:
        raise ValueError(str(error)) from None


def _normalize_ca(text: str) -> str:
    from qkms.pki.chains import keep_certificates  # slow to load, and few files need it

    return keep_certificates(text)
