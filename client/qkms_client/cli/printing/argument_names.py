"""Rewords an error of the API for someone who typed a command. Pure.

Nodes and the SDK name the fields of a request, as in "rotation_period: is 0.1 s". A user never saw that
field, and reads "--rotation-period is 0.1 s" instead. Because the client does this, it works with every release
of the nodes, and the texts that the ledger stores stay as they are.
"""

import re
from collections.abc import Iterable, Mapping

import click

KEY_OPTIONS = (
    "--allow-compromised-decrypt",
    "--allow-leases",
    "--allow-older-versions",
    "--max-staleness",
    "--min-decrypt-version",
    "--min-encrypt-version",
)
"""Options of `qkms keys update` that the errors of other commands mention."""

_OTHER_NAMES = {
    "key_id": ("key",),
    "name": ("key", "policy_id", "role_id", "tenant_id", "issuer_id", "grant_id"),
    "node_id": ("node",),
    "actions": ("allow", "deny"),
    "rate_limit": ("rate",),
    "kme_id": ("kme",),
    "kme_ids": ("kmes",),
    "sites": ("site",),
    "grace_period": ("grace",),
}
"""Fields that commands fill from a parameter with another name."""

_SUBJECT = re.compile(r"(?P<path>[a-z][\w.\[\]]*): (?P<verb>(?=(?:is|has|must|needs|cannot) ))?")
# Quoted values, commands, paths and settings such as `limits.max_keys` match as a whole, and so stay unchanged.
_WORD = re.compile(r"""(?<!\w)'[^']*'|"[^"]*"|`[^`]*`|[\w/{}=@-]+(?:[.:][\w/{}=@-]+)*""")
_ROOT_POLICY = "prefer_qkd"
"""A key's setting has the same name, but within a sentence this word is usually the root policy."""


def name_arguments(params: Iterable[click.Parameter], values: Mapping[str, object]) -> dict[str, str]:
    """Returns what a command's --help calls each field, as in {"key_id": "KEY", "labels": "--label"}.

    `values` are those of the command line, by parameter. A value that reads like a field is never reworded.
    """
    names = {option[2:].replace("-", "_"): option for option in KEY_OPTIONS}
    names |= {"generate_data_key": "qkms datakey", "update_key": "`qkms keys update`", "key_ids": "key ids"}
    for param in params:
        field = param.name or ""
        value = values.get(field)
        if value == () or (not value and "_" not in field):
            continue  # the value came from elsewhere, such as a policy's file
        is_option = isinstance(param, click.Option)
        names[field] = max(param.opts, key=len) if is_option else param.human_readable_name.strip("[].")
    for field, others in _OTHER_NAMES.items():
        if given := [names[other] for other in others if values.get(other)]:
            names.setdefault(field, " or ".join(given))
    typed = [each for value in values.values() for each in (value if isinstance(value, tuple) else [value])]
    return {field: name for field, name in names.items() if field not in typed}


def reword_subject(text: str, names: Mapping[str, str]) -> str:
    """Replaces the field with which a text begins. Of `rules[0].actions`, the last known part counts."""
    found = _SUBJECT.match(text)
    known = [names[part] for part in re.findall(r"\w+", found["path"]) if part in names] if found else []
    if not found or not known:
        return text
    return f"{known[-1]}{':' if found['verb'] is None else ''} {text[found.end() :]}"


def reword(text: str, names: Mapping[str, str]) -> str:
    """Replaces the fields within a sentence. Only an underscore tells such a field from an ordinary word."""

    def replace(found: re.Match[str]) -> str:
        word = found[0]
        return names.get(word, word) if "_" in word and word != _ROOT_POLICY else word

    return _WORD.sub(replace, text)
