"""Compares a setup with the cluster's records, and plans the writes. Pure.

Tenants come first, because keys must meet their rules. What makes a key or an issuer stricter precedes the changes
of policies and roles. What relaxes or creates one follows them, so that no old rule ever meets a new key.
"""

from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any

from qkms.access_patterns import covers_action, covers_principal
from qkms.issuers.problems import list_overlaps, list_problems
from qkms.issuers.terms import Terms
from qkms.key_ids import tenant_of
from qkms_client.descriptions.key_updates import is_due_at_once, list_kept_marks, surprises_verifiers
from qkms_client.errors import SetupInvalid
from qkms_client.setup.fields import FIELDS, OWNED, Records, Settings, kind_of, read_record
from qkms_client.setup.ordering import build_step, list_denies, order_access
from qkms_client.setup.reading import Setup
from qkms_client.setup.writing import drop_defaults, format_settings, format_value
from qkms_client.types import Grade, Key, KeyState
from qkms_client.types.access import Rule
from qkms_client.types.setup import SetupChange, SetupPlan, SetupStep
from qkms_client.widening.issuers import compare_issuer
from qkms_client.widening.limits import compare_key, compare_key_flags, compare_tenant
from qkms_client.widening.policies import compare_role, compare_rules, describe_rule

_FIXED = ("algorithm", "exportable")


def plan_setup(
    setup: Setup, present: Mapping[str, Any], now: datetime, notes: Sequence[str] = (), caller: str = ""
) -> SetupPlan:
    """Returns the plan that turns `present`, the SDK's records by name, into the setup. Raises SetupInvalid."""
    planner = _Planner(setup, present, now)
    planner.check_caller(caller)
    return planner.plan(notes)


class _Planner:
    def __init__(self, setup: Setup, present: Mapping[str, Any], now: datetime) -> None:
        self._setup = setup
        self._present = present
        self._now = now
        self._old = {name: read_record(name, record) for name, record in present.items()}
        kept = {n: each for n, each in self._old.items() if not (kind_of(n) in OWNED and setup.owns(n))}
        self._new = kept | {name: self._complete(name) for name in setup.records}
        self._check_roles()
        self._is_sweeping = "*" in setup.prefixes or all(kind_of(name) not in OWNED for name in setup.records)
        self._lost_denies = _list_bound_denies(self._old) - _list_bound_denies(self._new)

    def check_caller(self, caller: str) -> None:
        """Refuses a run that would stop itself, and so leave roles in force that the file has dropped."""
        before, after = (_list_managing_roles(each, caller) for each in (self._old, self._new))
        if before and not after:
            raise SetupInvalid(
                f"{before[0]} would lose your own permission roles.delete, so this run could not finish; "
                "let another administrator apply it"
            )

    def plan(self, notes: Sequence[str]) -> SetupPlan:
        names = [name for name in self._old | self._new if self._old.get(name) != self._new.get(name)]
        names.sort(key=lambda name: (list(FIELDS).index(kind_of(name)), name))
        changes = tuple(map(self._describe, names))
        early: list[SetupStep] = []
        late: list[SetupStep] = []
        for change in changes:
            name = change.name
            step = build_step(name, self._old.get(name), self._new.get(name))
            if kind_of(name) == "keys":
                self._check_key(name)
            if kind_of(name) == "keys" and step.action == "update":
                stricter, looser = _split_update(self._present[name], step.arguments)
                early += [SetupStep(name, "update", stricter)] if stricter else []
                late += [SetupStep(name, "update", looser)] if looser else []
            elif kind_of(name) == "keys" or (kind_of(name) == "issuers" and change.widenings):
                late.append(step)
            elif kind_of(name) not in OWNED:
                early.append(step)
        steps = (*early, *order_access(self._old, self._new, self._setup.prefixes[0]), *late)
        etags = {name: self._present[name].etag for name in names if name in self._present}
        return SetupPlan(changes, (*self._list_notes(), *notes), steps, etags)

    def _complete(self, name: str) -> Settings:
        """Returns a record's wanted settings, with those that the cluster keeps."""
        wanted = self._setup.records[name]
        key = self._present.get(name)
        if not isinstance(key, Key):
            return wanted
        if key.state is KeyState.DELETED or key.erase_time:
            raise self._setup.refuse(
                name, "is deleted, or awaits its erasure; restore it, or remove it from the file"
            )
        kept = {each: self._old[name][each] for each, value in wanted.items() if value is None}
        return wanted | kept | {"no_version": None, "labels": list_kept_marks(key) | wanted["labels"]}

    def _check_roles(self) -> None:
        for name, role in self._new.items():
            for policy in (each for each in role.get("policies", ()) if each not in self._new):
                if name in self._setup.records:
                    place = "in the file" if self._setup.owns(policy) else "in the cluster"
                    raise self._setup.refuse(name, f"policies: {policy} is not {place}")
                raise SetupInvalid(f"{policy} is not in the file, but cannot be deleted while {name} uses it")

    def _check_key(self, name: str) -> None:
        """Refuses what the cluster would refuse only after earlier writes."""
        old = self._old.get(name)
        new = self._new[name]
        for field in (each for each in _FIXED if old and old[each] != new[each]):
            value = format_value(self._old[name][field])
            raise self._setup.refuse(name, f"{field}: cannot be changed; write {value}, or use a new key")
        tenant_name = f"tenants/{tenant_of(name.removeprefix('keys/'))}"
        if (tenant := self._new.get(tenant_name)) is None:
            return
        for label in tenant["required_labels"]:
            if not new["labels"].get(label, "").strip() and (old is None or old["labels"].get(label)):
                raise self._setup.refuse(name, f"labels: lacks {label}, which {tenant_name} requires")
        period = new["rotation_period"]
        longest = tenant["max_rotation_period"]
        if longest and not timedelta() < period <= longest and (old is None or old["rotation_period"] != period):
            problem = f"rotation_period: {tenant_name} requires one of at most {format_value(longest)}"
            raise self._setup.refuse(name, problem)

    def _describe(self, name: str) -> SetupChange:
        old = self._old.get(name)
        new = self._new.get(name)
        before, after = (list(_list_lines(name, each)) for each in (old, new))
        lines = [f"- {each}" for each in before if each not in after]
        lines += [f"+ {each}" for each in after if each not in before]
        widenings = dict.fromkeys(self._list_widenings(name, old, new))
        warnings = self._list_warnings(name, old or {}, new) if new else ()
        action = build_step(name, old, new).action
        if action == "update" and not lines:
            lines.append("~ the order of its rules")
        return SetupChange(name, action, (*lines,), (*widenings,), (*warnings,))

    def _list_widenings(self, name: str, old: Settings | None, new: Settings | None) -> Iterator[str]:
        record: Any = self._present.get(name)
        if new is None and self._is_sweeping:
            yield "is deleted only because the prefix owns it; check the prefix, and that the file is complete"
        match kind_of(name):
            case "roles":
                yield from self._compare_role(old or {}, new or {})
            case "policies" if old and new:
                yield from compare_rules(old["rules"], new["rules"])
            case "tenants" if old and new:
                yield from compare_tenant(record, new)
            case "issuers" if old and new:
                yield from compare_issuer(record, new | {"add_claims": None, "remove_claims": None})
            case "issuers" if new:
                yield f"lets the tokens of {new['url']} log in as {new['principal']}"
            case "keys" if old and new:
                yield from _compare_key(record, new)
                period = new["rotation_period"]
                if old["rotation_period"] and not period:
                    yield "no longer rotates"
                if is_due_at_once(record, period, self._now) and surprises_verifiers(record, new["lead_time"]):
                    yield "signs with a version that verifiers lack; to publish it first, add a lead_time"
                if lost := [each for each in self._setup.omitted.get(name, ()) if old[each] != new[each]]:
                    yield f"loses {', '.join(lost)}, which the file leaves out"

    def _compare_role(self, old: Settings, new: Settings) -> Iterator[str]:
        """A deny that another role takes over is not lost."""
        principals = old.get("principals", ())

        def read(policy: str) -> list[Rule]:
            before, after = (each.get(policy, {}).get("rules", ()) for each in (self._old, self._new))
            lost = [r for r in before if r.allow or any((each, r) in self._lost_denies for each in principals)]
            return lost + [rule for rule in after if rule.allow]

        policies = old.get("policies", ())
        return compare_role(principals, policies, new.get("principals", ()), new.get("policies", ()), read)

    def _list_warnings(self, name: str, old: Settings, new: Settings) -> Iterator[str]:
        for each in new.get("principals", ()):
            if ":" not in each and not each.startswith("*") and each not in old.get("principals", ()):
                yield f"{each} matches only a common name; a service of this cluster is written service/NAME"
        if kind_of(name) == "issuers":
            issuers = (each for each in self._new.items() if kind_of(each[0]) == "issuers")
            terms = {n: Terms(n.partition("/")[2], s["url"], s["principal"], s["claims"]) for n, s in issuers}
            own = terms.pop(name)
            yield from (*list_problems(own, is_new=not old), *list_overlaps(own, terms.values()))
        period = new.get("rotation_period")
        if period and period < timedelta(hours=1) and period != old.get("rotation_period"):
            yield f"gets {timedelta(days=1) // period} new versions a day"
        if isinstance(key := self._present.get(name), Key):
            if is_due_at_once(key, period, self._now):
                yield "begins its next rotation at once, because its primary version is older than the new period"
            if new["prefer_qkd"] and not key.prefer_qkd and not key.primary_grade.satisfies(Grade.QKD):
                yield "may rotate as soon as the root has QKD, because its primary version lacks it"
        if old and not self._setup.owns(name):
            yield "is outside the file's prefix, so another file may declare it too"

    def _list_notes(self) -> Iterator[str]:
        for name, record in self._present.items():
            if name not in self._setup.records and name in self._new and self._setup.owns(name):
                effect = "still lets services log in" if kind_of(name) == "issuers" else "stays as it is"
                yield f"{name} is not in the file, and {effect}"
            elif isinstance(record, Key) and record.state is KeyState.DISABLED and name in self._setup.records:
                yield f"{name} is disabled, and stays so"


def _list_managing_roles(records: Records, caller: str) -> list[str]:
    return [
        name
        for name, role in records.items()
        if kind_of(name) == "roles" and caller and covers_principal(role["principals"], caller)
        for policy in role["policies"]
        if any(rule.allow and covers_action(rule.actions, "roles.delete") for rule in records[policy]["rules"])
    ]


def _list_bound_denies(records: Records) -> set[tuple[str, Rule]]:
    return {(each.principal, each.rule) for each in list_denies(records)}


def _list_lines(name: str, settings: Settings | None) -> Iterator[str]:
    stated = drop_defaults(name, settings or {})
    rules = stated.pop("rules", ())
    yield from format_settings(stated)
    yield from map(describe_rule, rules)


def _compare_key(key: Key, settings: Settings) -> list[str]:
    return [*compare_key(key, settings), *compare_key_flags(key, settings)]


def _split_update(key: Key, changed: Settings) -> tuple[Settings, Settings]:
    """Returns the part of an update that allows nothing more, and the rest."""
    looser = {name: value for name, value in changed.items() if _compare_key(key, {name: value})}
    stricter = {name: value for name, value in changed.items() if name not in looser}
    if set(looser.get("required_context", ())) - set(key.required_context):
        stricter["required_context"] = tuple(sorted({*key.required_context, *looser["required_context"]}))
    if looser.get("required_grade") and not key.required_grade.satisfies(looser["required_grade"]):
        stricter["required_grade"] = Grade.QKD_PQC
    return stricter, looser
