"""The actions that nodes check, and the patterns of access rules that can match nothing. Pure.

A deny with such a pattern denies nothing, so clients and nodes refuse new ones, and nodes report stored ones.
Patterns are never corrected silently: a corrected allow would allow more than before.

Each `check_` function returns the problem with a suggestion, or an empty string.
"""

import fnmatch
import re
from collections.abc import Iterator, Sequence
from difflib import get_close_matches
from functools import lru_cache
from unicodedata import category

from qkms.key_ids import DEFAULT_MOUNT, KEY_ID_RULE, is_basic, is_key_id, join_key_id
from qkms.sentences import Text

EXTERNAL = "external:"
"""Begins the principal of every client of a listener's own CA, and no other."""


def _expand(**verbs: str) -> frozenset[str]:
    return frozenset(f"{area}.{verb}" for area, words in verbs.items() for verb in words.split())


CONTEXT_ACTIONS = _expand(crypto="data_key decrypt derive encrypt lease rewrap")
"""Actions on a key that have an encryption context."""
KEY_ACTIONS = CONTEXT_ACTIONS | _expand(
    crypto="decapsulate decrypt_raw encapsulate encrypt_raw mac public_key sign verify verify_mac",
    grants="create",
    keys="abort activate compromise create delete destroy disable enable export get import list make_exportable "
    "purge restore rotate stage update usage validate watch",
)
PAIR_ACTIONS = _expand(northbound="collect draw")
"""Actions on a pair of SAEs, which rules name in place of a key."""
PARTNER_ACTIONS = _expand(partners="use")
"""Actions on the link to a partner, which rules name in place of a key."""
KEYLESS_ACTIONS = _expand(
    audit="anchor query verify",
    auth="login renew",
    backup="restore save save_to_recovery_key",
    certificates="intermediate list register renew revoke",
    cluster="add endpoints members promote remove status transfer",
    crypto="random",
    grants="list revoke",
    issuers="create delete get list update",
    links="list",
    metrics="read",
    northbound="entropy",
    policies="create delete explain get list update",
    recovery="get open set",
    roles="create delete get list update",
    root="rotate",
    seal="seal unseal",
    sessions="get join open",
    sites="get set",
    tenants="create delete get list update",
    tokens="create list revoke",
)
ACTIONS = KEY_ACTIONS | PAIR_ACTIONS | PARTNER_ACTIONS | KEYLESS_ACTIONS
WORKLOAD_ACTIONS = (KEY_ACTIONS | PAIR_ACTIONS).union(
    ("auth.login", "auth.renew", "cluster.endpoints", "crypto.random", "northbound.entropy"),
    ("sessions.get", "sessions.join", "sessions.open"),
    ("audit.query", "audit.verify", "cluster.members", "cluster.status", "links.list", "metrics.read"),
    ("sites.get",),
)
"""All that a platform identity may do, whatever the rules allow."""
ALLOWED_BY_DEFAULT = frozenset({"auth.login", "auth.renew", "certificates.renew", "cluster.endpoints"})
"""Actions on the caller's own credentials, and finding the nodes. A rate limit applies only if its rule names them
without a wildcard."""
PART_OF = {
    "backup.save_to_recovery_key": "backup.save",
    "crypto.decrypt_raw": "crypto.decrypt",
    "crypto.encrypt_raw": "crypto.encrypt",
    "keys.make_exportable": "keys.export",
    "keys.purge": "keys.destroy",
}
"""Maps an action to the older action that it is a part of.

A pattern matches such an action if it matches the older one, or is exactly the action's own name. So rules that
were written before keep their meaning.
"""

PAIRS = "saePairs/"
PARTNERS = "partners/"

_ACTION_PATTERN = re.compile(r"[a-z._*]+")
_STARS = re.compile(r"\*+")
_VAULT_PATH = re.compile(r"(.+?)/(?:(?:keys|encrypt|decrypt|rewrap|sign|verify|hmac)/)?([^/]+)")
_PAIR_PATTERN = re.compile(r"[\w.:@%*-]+(/[\w.:@%*-]+){0,2}", re.ASCII)
_SPIFFE_SCHEME = re.compile(r"(?:uri:)?spiffe(?::/*|//)", re.IGNORECASE)
_SEPARATORS = re.compile(r"[,;|\s]+")
_QUOTES = "'\"\u2018\u2019\u201c\u201d"

Problem = tuple[str, str]
"""A field of a rule, and what is wrong with it."""


class _Unnamed(tuple[str, ...]):
    __slots__ = ()


UNNAMED: tuple[str, ...] = _Unnamed("*")
"""The keys of a rule whose author has named none. It equals `("*",)`, and only `is_unnamed` tells them apart."""


def check_action(pattern: str) -> str:
    """Checks a pattern of actions."""
    if match_actions(pattern):
        return ""
    parts = _split(pattern.lower())
    if parts and all(map(match_actions, parts)):
        return _describe(pattern, "action", _suggest(parts))
    guesses = _guess_actions(".".join(parts)[:80])
    advice = f"did you mean {' or '.join(map(repr, guesses))}?" if guesses else "`qkms policy actions` lists them"
    return _describe(pattern, "action", advice)


def check_key(pattern: str) -> str:
    """Checks a pattern of key ids, SAE pairs or partners."""
    if find_scope(pattern):
        return ""
    if pattern.lower().startswith(PAIRS.lower()):
        return _describe(pattern, "SAE pair", f"write {PAIRS}MASTER/SLAVE, with %2F for a / in an SAE id")
    if pattern.lower().startswith(PARTNERS):
        return _describe(pattern, "partner", f"write {PARTNERS}ID, in lower case")
    parts = [_repair_key(part) for part in _split(pattern)]
    if "*" in parts and DEFAULT_MOUNT in pattern.lower():
        advice = f"the ids of keys in {DEFAULT_MOUNT} have no prefix, and '*' also covers all other mounts"
        return _describe(pattern, "key", advice)
    if parts and all(map(find_scope, parts)):
        return _describe(pattern, "key", _suggest(parts))
    return _describe(pattern, "key", f"a key id is {KEY_ID_RULE}; * is the only wildcard")


def fold_denied_keys(actions: Sequence[str], keys: Sequence[str]) -> tuple[str, ...]:
    """Returns the key patterns of a deny rule with key ids in lower case. The rule still denies the same keys.

    A deny is stored in this one spelling, so that setup files and edits can be compared with it. Patterns that can
    match SAE pairs are also kept as they are.
    """
    matched = frozenset[str]().union(*map(match_actions, actions))
    folded = []
    for pattern in keys:
        scope = matched & find_scope(pattern)
        if scope & PAIR_ACTIONS:
            folded.append(pattern)
        if not scope or scope - PAIR_ACTIONS:
            folded.append(pattern.lower())
    return tuple(dict.fromkeys(folded))


def check_principal(pattern: str) -> str:
    """Checks a pattern of principals. A common name may contain spaces and commas; a SPIFFE id may not."""
    is_spiffe = _SPIFFE_SCHEME.search(pattern) is not None
    parts = [_repair_principal(part) for part in (_split(pattern) if is_spiffe else [_trim(pattern)])]
    if not all(parts) or (is_spiffe and re.search(r"[?\[\]{}^\\]", pattern)):
        return _describe(pattern, "principal", "write a SPIFFE id or a common name; * is the only wildcard")
    return "" if parts == [pattern] else _describe(pattern, "principal", _suggest(parts))


def find_errors(actions: Sequence[str], keys: Sequence[str], *, allow: bool) -> Iterator[Problem]:
    """Yields the reasons to refuse a new rule.

    If its actions and keys do not fit together, a deny rule is refused. An allow rule is not, because it is merely
    ineffective.
    """
    yield from _find_invalid(actions, keys) if allow else find_problems(actions, keys)
    yield from find_unnamed(actions, keys, allow=allow)


def is_unnamed(keys: object) -> bool:
    """Whether these keys are UNNAMED, or a copy of it."""
    return isinstance(keys, _Unnamed)


def find_unnamed(actions: Sequence[str], keys: Sequence[str], *, allow: bool) -> Iterator[Problem]:
    """Yields a problem unless the rule names its keys, is a deny, or has only actions that involve no key."""
    if allow and is_unnamed(keys):
        for pattern in (each for each in actions if not match_actions(each) <= KEYLESS_ACTIONS):
            yield (
                "keys",
                Text("is missing", f"name the keys on which {pattern!r} is allowed, or write '*' for all"),
            )


def find_problems(
    actions: Sequence[str],
    keys: Sequence[str],
    context_keys: Sequence[str] = (),
    grades: Sequence[int] = (),
    own_keys: bool = False,
) -> Iterator[Problem]:
    """Yields each pattern of a rule that can match nothing, by itself or with the rest of the rule."""
    if invalid := list(_find_invalid(actions, keys)):
        yield from invalid
        return
    scope = frozenset[str]().union(*map(find_scope, keys))
    for pattern in actions:
        matched = match_actions(pattern)
        if not matched & scope:
            yield "actions", Text(f"{pattern!r} matches nothing on the rule's keys", _describe_scope(matched))
        elif context_keys and not matched & CONTEXT_ACTIONS:
            yield (
                "actions",
                Text(f"{pattern!r} matches nothing with an encryption context", "give it a rule of its own"),
            )
        elif grades and matched <= KEYLESS_ACTIONS:
            yield "actions", Text(f"{pattern!r} matches nothing with a grade", "give it a rule of its own")
        elif own_keys and not matched & KEY_ACTIONS:
            yield "actions", Text(f"{pattern!r} matches nothing on own keys", "give it a rule of its own")
    usable = scope & frozenset[str]().union(*map(match_actions, actions))
    for pattern in keys:
        if usable and not usable & find_scope(pattern):
            yield "keys", Text(f"{pattern!r} matches nothing with the rule's actions", _describe_scope(usable))


def _find_invalid(actions: Sequence[str], keys: Sequence[str]) -> Iterator[Problem]:
    for field, patterns, check in (("actions", actions, check_action), ("keys", keys, check_key)):
        if not patterns:
            yield field, Text("is empty", f"name the {field}, or write '*' for all")
        yield from ((field, problem) for problem in map(check, patterns) if problem)


def covers(patterns: Sequence[str], other: str) -> bool:
    """Whether one of the patterns matches everything that the pattern `other` matches."""
    return any(fnmatch.fnmatchcase(other, re.sub(r"[?\[]", r"[\g<0>]", each)) for each in patterns)


def covers_principal(patterns: Sequence[str], other: str) -> bool:
    """Like `covers`, for an allow's principals. Only a pattern for them allows the clients of another CA."""
    return covers([each for each in patterns if each.startswith(EXTERNAL) == other.startswith(EXTERNAL)], other)


def covers_key(patterns: Sequence[str], other: str) -> bool:
    """Like `covers`, for an allow's keys.

    Only `*` covers the actions without a key, and only a pattern with a colon reaches into mounts.
    """
    if "*" in patterns or other == "*":
        return "*" in patterns
    is_in_mount = ":" in other and "/" not in other
    return covers([each for each in patterns if ":" in each or not is_in_mount], other)


def covers_action(patterns: Sequence[str], other: str) -> bool:
    """Whether the patterns together match every action that the pattern `other` matches."""
    return match_actions(other) <= frozenset[str]().union(*map(match_actions, patterns))


@lru_cache(maxsize=4_096)
def match_actions(pattern: str) -> frozenset[str]:
    """Returns the actions that a pattern matches."""
    if not _ACTION_PATTERN.fullmatch(pattern):
        return frozenset()
    return frozenset(
        action
        for action in ACTIONS
        if action == pattern or fnmatch.fnmatchcase(PART_OF.get(action, action), pattern)
    )


def find_scope(pattern: str) -> frozenset[str]:
    """Returns the actions whose resource a pattern in a rule's keys can match."""
    if pattern == "*":
        return ACTIONS
    scope = frozenset[str]()
    if is_key_id(_STARS.sub("a", pattern)) or is_key_id(pattern.replace("*", "")):
        scope |= KEY_ACTIONS
    head, star, _ = pattern.partition("*")
    if (
        _PAIR_PATTERN.fullmatch(pattern)
        and PAIRS.startswith(head[: len(PAIRS)])
        and (star or head.count("/") == 2)
    ):
        scope |= PAIR_ACTIONS
    if pattern.startswith(PARTNERS) and is_basic(_STARS.sub("a", pattern.removeprefix(PARTNERS))):
        scope |= PARTNER_ACTIONS
    return scope


def _describe_scope(actions: frozenset[str]) -> str:
    if actions & KEY_ACTIONS:
        return "actions on keys need key ids"
    if actions & PAIR_ACTIONS:
        return f"actions on SAE pairs need {PAIRS}MASTER/SLAVE as keys"
    if actions & PARTNER_ACTIONS:
        return f"actions on partners need {PARTNERS}ID as keys"
    return "actions that involve no key need a rule with keys '*'"


def _guess_actions(word: str) -> list[str]:
    if match_actions(f"{word}.*"):
        return [f"{word}.*"]
    areas = {f"{action.partition('.')[0]}.*" for action in ACTIONS}
    return sorted(match_actions(f"*.{word}") - PART_OF.keys()) or get_close_matches(word, ACTIONS | areas, n=1)


def _repair_key(text: str) -> str:
    """Turns a resource name, or a path of Vault's API, into a key id."""
    text = text.strip("/").removeprefix("keys/").partition("/versions/")[0]
    if path := _VAULT_PATH.fullmatch(text):
        text = join_key_id(path[1], path[2])
    mount, _, name = text.rpartition(":")
    return name if mount.lower() == DEFAULT_MOUNT else text


def _repair_principal(text: str) -> str:
    scheme = _SPIFFE_SCHEME.match(text)
    if scheme is None or text.startswith(("spiffe:*", "spiffe:/*")):
        return re.sub("^/?CN ?= ?", "", text).rstrip("/")
    path = "/".join(filter(None, text[scheme.end() :].split("/")))
    return f"spiffe://{path}" if path else ""


def _trim(text: str) -> str:
    """Removes what copying, shells and editors add: invisible characters, quotes and spaces."""
    visible = "".join(c for c in text if category(c) not in ("Cc", "Cf")).strip().strip(",;")
    return visible[1:-1] if visible and visible[0] in _QUOTES and visible[-1] in _QUOTES else visible


def _split(text: str) -> list[str]:
    return [part for part in map(_trim, _SEPARATORS.split(text)) if part]


def _suggest(parts: Sequence[str]) -> str:
    quoted = " and ".join(repr(part[:120]) for part in parts[:8])
    return f"did you mean {quoted}{', each given separately' if len(parts) > 1 else ''}?"


def _describe(pattern: str, noun: str, advice: str) -> str:
    return Text(f"{pattern[:120]!r} matches no {noun}", advice)
