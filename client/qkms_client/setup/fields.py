"""The fields of each kind of record in a setup file, with their checks and defaults."""

from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from typing import Any, NamedTuple

from qkms import record_limits as limits
from qkms.access_patterns import UNNAMED, check_principal, fold_denied_keys
from qkms.crypto.limits import MAX_CONTEXT_BYTES
from qkms.key_ids import is_basic
from qkms_client.codec.validation import list_rule_problems
from qkms_client.setup import values as v
from qkms_client.types import Algorithm, Grade
from qkms_client.types.access import RateLimit, Rule
from qkms_client.types.enums import GRADES

type Settings = dict[str, Any]
type Records = dict[str, Settings]

REQUIRED = object()
SINGULAR = {"tenants": "tenant", "keys": "key", "policies": "policy", "roles": "role", "issuers": "issuer"}
OWNED = ("policies", "roles")
"""The kinds whose records are deleted if a file owns their names, and lacks them."""


class Field(NamedTuple):
    """A field that is left out has its `default`. If that is None, the cluster chooses or keeps the value."""

    parse: v.Parse
    default: Any = REQUIRED


def read_rules(given: Any) -> tuple[Rule, ...]:
    """Converts the tables `[[rules]]` of a policy. Raises ValueError."""
    if not isinstance(given, list) or not given or not all(isinstance(each, dict) for each in given):
        raise ValueError("write each rule as a table [[rules]]")
    if len(given) > limits.MAX_RULES:
        raise ValueError(f"has {len(given)} entries, the limit is {limits.MAX_RULES}")
    return tuple(v.within(f"[{number}]", _read_rule, each) for number, each in enumerate(given))


def read_record(name: str, record: Any) -> Settings:
    """Returns the settings of a record of the SDK, in the form that a file's settings have."""
    fields = FIELDS[kind_of(name)]
    found = {each: getattr(record, each, None) for each in fields}
    settings = {each: fields[each].default if value is None else value for each, value in found.items()}
    for each in settings.keys() & {"principals", "policies"}:
        settings[each] = tuple(sorted(settings[each]))
    if "claims" in settings:
        settings["claims"] = {claim: tuple(sorted(each)) for claim, each in sorted(record.claims.items())}
    if "rules" in settings:
        settings["rules"] = tuple(map(_fold, record.rules))
    return settings


def rename_principals(settings: Settings, rename: Callable[[str], str]) -> Settings:
    """Returns the settings with each principal renamed. Raises ValueError."""

    def rename_all(patterns: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(dict.fromkeys(map(rename, patterns)))

    changes: dict[str, v.Parse] = {
        "principal": rename,
        "principals": lambda patterns: tuple(sorted(rename_all(patterns))),
        "rules": lambda rules: tuple(
            replace(r, creators=rename_all(r.creators)) if r.creators else r for r in rules
        ),
    }
    return settings | {name: v.within(name, changes[name], settings[name]) for name in changes if name in settings}


def kind_of(name: str) -> str:
    """Returns the collection in a full name, such as `roles`."""
    return name.partition("/")[0]


def _read_rule(given: Any) -> Rule:
    fields = v.read_table(given, RULE_FIELDS, ("actions",))
    allow = fields.pop("effect", True)
    rate = {name: fields.pop(name) for name in ("per_minute", "burst") if name in fields}
    if len(rate) == 1:
        raise ValueError("per_minute, burst: give both or neither")
    rule = Rule(
        keys=fields.pop("keys", UNNAMED), **fields, allow=allow, rate_limit=RateLimit(**rate) if rate else None
    )
    for field, problem in list_rule_problems(rule):
        raise ValueError(f"{field}: {problem}")
    if not allow and (rule.context_keys or rule.grades or rate):
        raise ValueError("effect: a deny has no conditions; remove context_keys, grades, per_minute and burst")
    return _fold(rule)


def _fold(rule: Rule) -> Rule:
    return rule if rule.allow else replace(rule, keys=fold_denied_keys(rule.actions, rule.keys))


def _read_principal(value: Any) -> str:
    if problem := check_principal(_pattern(value)):
        raise ValueError(problem)
    return str(value)


def _read_policy_name(value: str) -> str:
    if not is_basic(policy_id := value.removeprefix("policies/")):
        raise ValueError(f"{value[:80]!r} is not the name of a policy")
    return f"policies/{policy_id}"


def _read_claim(value: Any) -> Any:
    return v.listed(_pattern, 1)([value] if isinstance(value, str) else value)


_pattern = v.text(limits.MAX_PATTERN)
_context_keys = v.listed(v.text(MAX_CONTEXT_BYTES))
_OFF = Field(v.flag, False)
_DESCRIPTION = Field(v.text(limits.MAX_DESCRIPTION, 0), "")
_PERIOD = Field(v.duration(1, limits.MAX_PERIOD_MS), timedelta())
_QUOTA = Field(v.number(0, limits.MAX_QUOTA), 0)
_PEM_OR_FILE = Field(v.text(limits.MAX_KEYS_BYTES), "")

RULE_FIELDS = {
    "effect": v.choice({"allow": True, "deny": False}),
    "actions": v.listed(_pattern, is_sorted=False),
    "keys": v.listed(_pattern, is_sorted=False),
    "own_keys": v.flag,
    "creators": v.listed(_read_principal, is_sorted=False),
    "context_keys": _context_keys,
    "grades": v.listed(v.choice(GRADES)),
    "per_minute": v.number(1, limits.MAX_PER_MINUTE),
    "burst": v.number(1, limits.MAX_BURST),
}

FIELDS = {
    "tenants": {
        "description": _DESCRIPTION,
        **dict.fromkeys(("max_keys", "max_versions", "max_sessions"), _QUOTA),
        "principals": Field(v.listed(_read_principal), ()),
        "max_rotation_period": _PERIOD,
        "required_labels": Field(v.listed(v.text(limits.MAX_LABEL)), ()),
    },
    "keys": {
        "algorithm": Field(v.choice({each.value: each.value for each in Algorithm}), Algorithm.AES_256_GCM.value),
        "labels": Field(v.pairs(limits.MAX_LABEL, v.text(limits.MAX_LABEL, 0), 0, limits.MAX_LABELS), {}),
        "rotation_period": _PERIOD,
        "lead_time": Field(v.duration(1_000, limits.MAX_LEAD_TIME_MS), timedelta()),
        "required_context": Field(_context_keys, ()),
        "required_grade": Field(v.choice(GRADES), Grade.UNSPECIFIED),
        "max_qber": Field(v.number(0, limits.MAX_QBER), 0.0),
        "max_staleness": Field(v.duration(0, limits.MAX_STALENESS_MS), None),
        **dict.fromkeys(("prefer_qkd", "refuse_relays", "exportable", "deletion_protection"), _OFF),
        **dict.fromkeys(("allow_leases", "allow_older_versions", "allow_compromised_decrypt"), _OFF),
        "no_version": Field(v.flag, None),
    },
    "policies": {"description": _DESCRIPTION, "rules": Field(read_rules)},
    "roles": {
        "description": _DESCRIPTION,
        "principals": Field(v.listed(_read_principal, 1)),
        "policies": Field(v.listed(_read_policy_name, 1)),
    },
    "issuers": {
        "description": _DESCRIPTION,
        "url": Field(v.text(limits.MAX_TEXT)),
        "audience": Field(v.text(limits.MAX_TEXT)),
        "claims": Field(v.pairs(limits.MAX_TEXT, _read_claim, 1, limits.MAX_CLAIMS)),
        "principal": Field(_pattern),
        "ttl": Field(
            v.duration(limits.MIN_LOGIN_MS, limits.MAX_LOGIN_MS, may_be_zero=False),
            timedelta(milliseconds=limits.DEFAULT_LOGIN_MS),
        ),
        "jwks": _PEM_OR_FILE,
        "jwks_url": Field(v.text(limits.MAX_TEXT), ""),
        "ca": _PEM_OR_FILE,
    },
}
