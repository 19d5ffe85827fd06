"""Writes settings as the TOML of a setup file. Pure."""

import json
import re
from collections.abc import Iterator, Mapping
from datetime import timedelta
from functools import partial
from typing import Any

from qkms.durations import UNIT_SECONDS
from qkms_client.setup import values as v
from qkms_client.setup.fields import FIELDS, Settings, kind_of, read_record, rename_principals
from qkms_client.setup.reading import SHORT_PRINCIPAL
from qkms_client.types import Grade
from qkms_client.types.access import Rule


def write_setup(prefix: str, records: Mapping[str, Any], trust_domain: str) -> str:
    """Returns the file that declares these records of the SDK. Raises ValueError."""
    lines = [f"prefix = {format_value(prefix)}"]
    shorten = partial(rename_principals, rename=partial(_shorten_principal, trust_domain))
    for name, record in records.items():
        kind, _, record_id = name.partition("/")
        settings = drop_defaults(name, v.within(name, shorten, read_record(name, record)))
        if kind == "keys" and (
            record.partner_id or not record.primary_version or record.primary_grade is Grade.IMPORTED
        ):
            settings["no_version"] = (
                True  # Another cluster must not generate a secret in place of an imported one.
            )
        rules = settings.pop("rules", ())
        table = f"{kind}.{_format_name(record_id)}"
        lines += ["", f"[{table}]", *format_settings(settings)]
        for rule in rules:
            lines += ["", f"[[{table}.rules]]", *format_settings(_tabulate(rule))]
    return "\n".join(lines) + "\n"


def drop_defaults(name: str, settings: Settings) -> Settings:
    """Returns the settings that a file would have to state."""
    fields = FIELDS[kind_of(name)]
    return {each: value for each, value in settings.items() if value != fields[each].default}


def format_settings(settings: Settings) -> Iterator[str]:
    """Yields `name = value` for each setting."""
    return (f"{_format_name(name)} = {format_value(value)}" for name, value in settings.items())


def format_value(value: Any) -> str:
    """Returns a value in TOML. The text is ASCII, so that no shell's encoding can alter it."""
    match value:
        case Grade():
            return format_value(str(value).lower())
        case str():
            escaped = json.dumps(value, ensure_ascii=False)
            return re.sub("[^ -~]", lambda found: f"\\U{ord(found[0]):08x}", escaped)
        case timedelta():
            sizes = ((unit, timedelta(seconds=UNIT_SECONDS[unit])) for unit in ("d", "h", "m", "s", "ms"))
            return next(f'"{value // size}{unit}"' for unit, size in sizes if not value % size) if value else "0"
        case tuple():
            return f"[{', '.join(map(format_value, value))}]"
        case dict():
            return f"{{ {', '.join(format_settings(value))} }}" if value else "{}"
    return json.dumps(value)


def _format_name(name: str) -> str:
    return name if re.fullmatch("[A-Za-z0-9_-]+", name) else format_value(name)


def _tabulate(rule: Rule) -> Settings:
    names = ("actions", "keys", "own_keys", "creators", "context_keys", "grades")
    effect = {} if rule.allow else {"effect": "deny"}
    rate = vars(rule.rate_limit) if rule.rate_limit else {}
    return effect | {name: value for name in names if (value := getattr(rule, name))} | rate


def _shorten_principal(trust_domain: str, pattern: str) -> str:
    if SHORT_PRINCIPAL.match(pattern):
        raise ValueError(
            f"{pattern} is a common name, which a file would take for a SPIFFE id; correct the record"
        )
    short = pattern.removeprefix(f"spiffe://{trust_domain}/")
    return short if SHORT_PRINCIPAL.match(short) else pattern
