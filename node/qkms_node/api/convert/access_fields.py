"""Validates the fields of PolicyService: rules, patterns, etags. Each error names the field."""

import re
from collections.abc import Sequence

from msgspec import UNSET

from qkms import access_patterns
from qkms.key_ids import is_mount, split_key_id
from qkms.record_limits import (
    MAX_BURST,
    MAX_DESCRIPTION,
    MAX_PATTERN,
    MAX_PATTERNS,
    MAX_PER_MINUTE,
    MAX_QUOTA,
    MAX_RULES,
)
from qkms.v1 import policy_pb2 as pb
from qkms_node.api.convert import fields
from qkms_node.errors import InvalidField
from qkms_node.ledger.access.records import RuleRecord
from qkms_node.ledger.mounts.rules import resource_of

_TOKEN_ID = re.compile(r"[0-9a-f]{32}")


def resource(field: str, collection: str, value: str) -> str:
    """The id of `{collection}/{id}`."""
    prefix, _, identifier = value.partition("/")
    if prefix != collection:
        raise InvalidField(field, f"is {value[:80]!r}; write {collection}/{{id}}")
    return fields.basic_id(field, identifier)


def tenant_id(field: str, value: str) -> str:
    """A tenant's id: it has no dot, because a dot ends it in the key_ids it owns."""
    if "." in value:
        raise InvalidField(field, f"is {value[:80]!r}; a tenant_id has no dot, which ends it in its key_ids")
    return fields.basic_id(field, value)


def etag(value: str) -> int:
    """The revision that an etag stands for; 0 for none."""
    if not value:
        return 0
    number = value.removeprefix('"').removesuffix('"')
    if not (number.isascii() and number.isdecimal()) or len(number) > 19 or value != f'"{number}"':
        raise InvalidField("etag", f"is {value[:40]!r}, not an etag from this service; pass one as it was read")
    return int(number)


def description(value: str) -> str:
    """A description within its limit."""
    if len(value) > MAX_DESCRIPTION:
        raise InvalidField("description", f"has {len(value)} characters, the limit is {MAX_DESCRIPTION}")
    return value


def principals(value: Sequence[str], *, needed: bool = True, field: str = "principals") -> tuple[str, ...]:
    """Patterns of principals."""
    parsed = patterns(field, value, needed=needed)
    for problem in filter(None, map(access_patterns.check_principal, parsed)):
        raise InvalidField(field, problem)
    return parsed


def principal(field: str, value: str, caller: str = "") -> str:
    """Validates the name of one principal, without wildcards.

    The caller's own principal evidently exists, so its form is not checked further.
    """
    if not 1 <= len(value) <= MAX_PATTERN or "*" in value:
        raise InvalidField(field, f"must be one principal, of 1 to {MAX_PATTERN} characters and without *")
    if value != caller and (problem := access_patterns.check_principal(value)):
        raise InvalidField(field, problem)
    return value


def token_name(field: str, value: str) -> str:
    """The token_id in `tokens/{token_id}`, or alone."""
    name = value.removeprefix("tokens/")
    if not _TOKEN_ID.fullmatch(name):
        raise InvalidField(
            field, "must be the name of a token (tokens/ and 32 hexadecimal digits), not its secret"
        )
    return name


def policies(value: Sequence[str]) -> tuple[str, ...]:
    """The policy_ids of a role, 1 to 32."""
    if not 1 <= len(value) <= MAX_PATTERNS:
        raise InvalidField("policies", f"has {len(value)} entries; it must be 1 to {MAX_PATTERNS}")
    return tuple(dict.fromkeys(resource("policies", "policies", each) for each in value))


def rules(value: Sequence[pb.Rule]) -> tuple[RuleRecord, ...]:
    """The rules of a policy, 1 to 64."""
    if not 1 <= len(value) <= MAX_RULES:
        raise InvalidField("rules", f"has {len(value)} entries; it must be 1 to {MAX_RULES}")
    return tuple(_rule(f"rules[{number}]", each) for number, each in enumerate(value))


def action(field: str, value: str) -> str:
    """One action, `<area>.<verb>`."""
    if "*" in value or len(value) > MAX_PATTERN:
        raise InvalidField(field, f"is {value[:80]!r}; an action is <area>.<verb>, without *")
    if problem := access_patterns.check_action(value):
        raise InvalidField(field, problem)
    return value


def parse_target(action: str, value: str) -> str:
    """Returns the key_id, `MOUNT:` or SAE pair on which a node would decide `action`; empty if it needs none."""
    if not value or action in access_patterns.KEYLESS_ACTIONS:
        return ""
    if action in access_patterns.KEY_ACTIONS:
        target = value.removeprefix("keys/")
        mount, name = split_key_id(target)
        names_mount = not name and is_mount(mount) and target == resource_of(mount)
        return target if names_mount else fields.key_name("key", value)
    if action in access_patterns.PARTNER_ACTIONS:
        partner_id = value.removeprefix(access_patterns.PARTNERS)
        return access_patterns.PARTNERS + fields.basic_id("key", partner_id, "a partner's id")
    if not value.startswith(access_patterns.PAIRS) or "*" in value or access_patterns.check_key(value):
        raise InvalidField("key", f"is {value[:80]!r}; {action} needs {access_patterns.PAIRS}MASTER/SLAVE")
    return value


def guess_action(target: str) -> str:
    """Returns an action that fits a key, an SAE pair or a partner, so that `parse_target` can validate it."""
    if target.startswith(access_patterns.PAIRS):
        return "northbound.draw"
    return "partners.use" if target.startswith(access_patterns.PARTNERS) else "keys.get"


def parse_grant_actions(value: Sequence[str]) -> tuple[str, ...]:
    """Validates the actions of a grant, which must be actions on keys."""
    if not 1 <= len(value) <= MAX_PATTERNS:
        raise InvalidField("actions", f"has {len(value)} entries; it must be 1 to {MAX_PATTERNS}")
    for each in value:
        if action("actions", each) not in access_patterns.KEY_ACTIONS or not each.startswith(("keys.", "crypto.")):
            raise InvalidField(
                "actions", f"{each!r} is not an action on a key: a grant delegates keys.* and crypto.*"
            )
    return tuple(dict.fromkeys(value))


def parse_grant_keys(value: Sequence[str]) -> tuple[str, ...]:
    """Validates the key names of a grant; returns their key_ids."""
    if not 1 <= len(value) <= MAX_PATTERNS:
        raise InvalidField("keys", f"has {len(value)} entries; it must be 1 to {MAX_PATTERNS}")
    return tuple(dict.fromkeys(fields.key_name("keys", each) for each in value))


def context_keys(field: str, value: Sequence[str]) -> tuple[str, ...]:
    """Names of pairs of an encryption context."""
    if len(value) > fields.MAX_CONTEXT_PAIRS:
        raise InvalidField(field, f"has {len(value)} entries, the limit is {fields.MAX_CONTEXT_PAIRS}")
    for each in value:
        if not 1 <= len(each.encode()) <= fields.MAX_CONTEXT_BYTES:
            raise InvalidField(field, f"{each[:32]!r} is not 1 to {fields.MAX_CONTEXT_BYTES} bytes long")
    return tuple(sorted(set(value)))


def quota(field: str, value: int) -> int:
    """A quota; 0: none."""
    if value > MAX_QUOTA:
        raise InvalidField(field, f"is {value}, the limit is {MAX_QUOTA}; 0 stands for no quota")
    return value


def required_labels(names: Sequence[str]) -> tuple[str, ...]:
    """Validates the names of the labels that a tenant requires, and returns them in canonical order."""
    if len(names) > MAX_PATTERNS:
        raise InvalidField("required_labels", f"has {len(names)} names, the limit is {MAX_PATTERNS}")
    for name in names:
        if not 1 <= len(name) <= 63 or "=" in name or "," in name:
            raise InvalidField(
                "required_labels",
                f"has {name[:63]!r}; give each name separately and without a value, with 1 to 63 characters",
            )
    return tuple(sorted(set(names)))


def _rule(field: str, rule: pb.Rule) -> RuleRecord:
    if rule.effect not in (pb.ALLOW, pb.ALLOW_OWN_KEYS, pb.DENY):
        raise InvalidField(f"{field}.effect", "is missing or unknown; use ALLOW, ALLOW_OWN_KEYS or DENY")
    allow = rule.effect != pb.DENY
    own_keys = rule.effect == pb.ALLOW_OWN_KEYS
    if rule.creators and not own_keys:
        raise InvalidField(f"{field}.creators", "needs the effect ALLOW_OWN_KEYS")
    actions = patterns(f"{field}.actions", rule.actions)
    keys = patterns(f"{field}.keys", rule.keys, needed=False) or access_patterns.UNNAMED
    for part, problem in access_patterns.find_errors(actions, keys, allow=allow):
        raise InvalidField(f"{field}.{part}", problem)
    limited = rule.HasField("rate_limit")
    if rule.effect == pb.DENY and (rule.context_keys or rule.grades or limited):
        # A deny that is silent where its condition does not hold would be taken for one that holds always.
        raise InvalidField(f"{field}.effect", "is DENY, which takes no context_keys, grades or rate_limit")
    if limited and not (
        1 <= rule.rate_limit.per_minute <= MAX_PER_MINUTE and 1 <= rule.rate_limit.burst <= MAX_BURST
    ):
        raise InvalidField(
            f"{field}.rate_limit", f"needs per_minute of 1 to {MAX_PER_MINUTE} and burst of 1 to {MAX_BURST}"
        )
    return RuleRecord(
        actions=actions,
        keys=keys if allow else access_patterns.fold_denied_keys(actions, keys),
        effect="allow" if allow else "deny",
        context_keys=context_keys(f"{field}.context_keys", rule.context_keys),
        grades=tuple(sorted({_grade(f"{field}.grades", each) for each in rule.grades})),
        per_minute=rule.rate_limit.per_minute,
        burst=rule.rate_limit.burst,
        own_keys=own_keys or UNSET,
        creators=principals(rule.creators, needed=False, field=f"{field}.creators") or UNSET,
    )


def _grade(field: str, value: int) -> int:
    if not value:
        raise InvalidField(field, "has GRADE_UNSPECIFIED; leave the list empty for any grade")
    return fields.grade(field, value)


def patterns(field: str, value: Sequence[str], *, needed: bool = True) -> tuple[str, ...]:
    """Up to 32 patterns of any kind."""
    if not (1 if needed else 0) <= len(value) <= MAX_PATTERNS:
        raise InvalidField(field, f"has {len(value)} entries; it must be {int(needed)} to {MAX_PATTERNS}")
    for each in value:
        if not 1 <= len(each) <= MAX_PATTERN:
            raise InvalidField(field, f"{each[:40]!r} is not 1 to {MAX_PATTERN} characters long")
    return tuple(dict.fromkeys(value))
