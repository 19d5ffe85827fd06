"""A simple model of keys, for comparison with the ledger's.

Written from the rules in the protocol's comments, without using the ledger's code. Each method returns the
expected refusal, or "" and takes effect. `find_broken` has the invariants of a key's protection, for native, Vault
and KMIP keys alike.
"""

from dataclasses import dataclass, field

STALENESS_MS = 50
QUORUM = 2
OUTAGE_MS = 600_001

DECRYPTING = {"ACTIVE", "DEACTIVATED"}


@dataclass
class Version:
    """One version. `confirmed`: the voters that opened it."""

    state: str
    stage_ms: int = 0
    waits: bool = False
    validated: bool = False
    compromised: bool = False
    activated: bool = False
    deactivated: bool = False
    destroy_ms: int = 0
    grace_ms: int = 0
    was_asked: bool = False
    confirmed: set[str] = field(default_factory=set)


@dataclass
class Key:
    """One key; version n is at index n - 1."""

    versions: list[Version] = field(default_factory=list)
    primary: int = 0
    staged: int = 0
    disabled: bool = False
    protected: bool = False
    least: int = 0
    staleness_ms: int = STALENESS_MS

    def numbered(self, number: int) -> Version | None:
        return self.versions[number - 1] if 1 <= number <= len(self.versions) else None

    def pass_time(self, now_ms: int) -> None:
        for version in self.versions:
            if version.state == "DESTROY_SCHEDULED" and version.destroy_ms <= now_ms:
                version.state = "DESTROYED"

    def skip_time(self, step_ms: int) -> None:
        for version in self.versions:
            version.destroy_ms += step_ms

    def is_in_use(self) -> bool:
        primary = self.numbered(self.primary)
        return primary is not None and primary.state not in ENDED and not self.disabled

    def postpone(self, number: int, now_ms: int) -> None:
        version = self.numbered(number)
        if version is None or version.state != "DESTROY_SCHEDULED" or not self.is_in_use():
            return
        if not version.was_asked or now_ms + version.grace_ms - version.destroy_ms > version.grace_ms / 768:
            version.destroy_ms = max(version.destroy_ms, now_ms + version.grace_ms)
        version.was_asked = True

    def protect(self, protected: bool, *, refuses_pending: bool) -> str:
        if protected and refuses_pending and any(v.state == "DESTROY_SCHEDULED" for v in self.versions):
            return "ILLEGAL_TRANSITION"
        self.protected = protected
        return ""

    def protects(self, number: int) -> bool:
        return self.protected

    def make_primary(self, number: int) -> None:
        old = self.numbered(self.primary)
        if old is not None and old.state == "ACTIVE":
            old.state = "DEACTIVATED"
        version = self.versions[number - 1]
        version.state = "ACTIVE"
        version.activated = True
        self.primary = number
        self.staged = 0

    def rotate(self, expected: int) -> str:
        if expected != self.primary:
            return "VERSION_CONFLICT"
        if self.disabled:
            return "KEY_DISABLED"
        if self.staged:
            return "ROTATION_PENDING"
        self.versions.append(Version("ACTIVE"))
        self.make_primary(len(self.versions))
        return ""

    def stage(self, now_ms: int) -> str:
        if self.disabled:
            return "KEY_DISABLED"
        if self.staged:
            return "ROTATION_PENDING"
        self.versions.append(Version("PRE_ACTIVATION", now_ms, waits=bool(self.primary)))
        self.staged = len(self.versions)
        return ""

    def reject(self, number: int) -> str:
        version = self.numbered(number)
        if version is None:
            return "VERSION_NOT_FOUND"
        if not version.stage_ms:
            return "NOT_A_VOTER"
        if version.state == "PRE_ACTIVATION":
            version.state = "DESTROYED"
            self.staged = 0
        return ""

    def validate(self, number: int, *, repeatable: bool) -> str:
        version = self.numbered(number)
        if version is None:
            return "VERSION_NOT_FOUND"
        if repeatable and version.validated and version.state in ("ACTIVE", "DEACTIVATED", "SUSPENDED"):
            return ""
        if version.state != "PRE_ACTIVATION":
            return "ILLEGAL_TRANSITION"
        if not version.validated and len(version.confirmed) < QUORUM:
            return "VERSION_NOT_VALIDATED"
        version.validated = True
        return ""

    def activate(self, number: int, expected: int, now_ms: int) -> str:
        version = self.numbered(number)
        if version is None:
            return "VERSION_NOT_FOUND"
        if number == self.primary:
            return ""
        if version.state != "PRE_ACTIVATION":
            return "ILLEGAL_TRANSITION"
        if expected != self.primary:
            return "VERSION_CONFLICT"
        if self.disabled:
            return "KEY_DISABLED"
        if not version.validated:
            return "VERSION_NOT_VALIDATED"
        if version.waits and now_ms < version.stage_ms + self.staleness_ms:
            return "ACTIVATION_TOO_EARLY"
        self.make_primary(number)
        return ""

    def abort(self, number: int) -> str:
        version = self.numbered(number)
        if version is None:
            return "VERSION_NOT_FOUND"
        if version.state == "DESTROYED" and not version.activated:
            return ""
        if version.state != "PRE_ACTIVATION":
            return "ILLEGAL_TRANSITION"
        version.state = "DESTROYED"
        self.staged = 0
        return ""

    def deactivate(self, number: int) -> str:
        version = self.numbered(number)
        if version is None:
            return "VERSION_NOT_FOUND"
        if version.state in {"PRE_ACTIVATION", "DESTROYED"}:
            return "ILLEGAL_TRANSITION"
        version.deactivated = True
        if version.state == "ACTIVE":
            version.state = "DEACTIVATED"
        return ""

    def disable(self, number: int) -> str:
        version = self.numbered(number)
        if version is None:
            return "VERSION_NOT_FOUND"
        if version.state not in {"ACTIVE", "DEACTIVATED", "SUSPENDED"}:
            return "ILLEGAL_TRANSITION"
        version.state = "SUSPENDED"
        return ""

    def enable(self, number: int) -> str:
        version = self.numbered(number)
        if version is None:
            return "VERSION_NOT_FOUND"
        enabled = "ACTIVE" if number == self.primary and not version.deactivated else "DEACTIVATED"
        if version.state not in {enabled, "SUSPENDED"}:
            return "ILLEGAL_TRANSITION"
        version.state = enabled
        return ""

    def compromise(self, number: int) -> str:
        version = self.numbered(number)
        if version is None:
            return "VERSION_NOT_FOUND"
        if version.state == "DESTROYED":
            return "ILLEGAL_TRANSITION"
        version.compromised = True
        if version.state == "PRE_ACTIVATION":
            self.staged = 0
        if version.state != "DESTROY_SCHEDULED":
            version.state = "COMPROMISED"
        return ""

    def destroy(self, number: int, grace_ms: int, now_ms: int, *, is_chosen: bool = False) -> str:
        version = self.numbered(number)
        if version is None:
            return "VERSION_NOT_FOUND"
        if version.state == "ACTIVE":
            return "VERSION_IS_PRIMARY"
        if self.protects(number):
            return "DELETION_PROTECTED"
        if version.state == "DESTROY_SCHEDULED":
            return "ILLEGAL_TRANSITION" if is_chosen and grace_ms != version.grace_ms else ""
        if version.state not in {"DEACTIVATED", "SUSPENDED", "COMPROMISED"}:
            return "ILLEGAL_TRANSITION"
        version.state = "DESTROY_SCHEDULED"
        version.destroy_ms = now_ms + grace_ms
        version.grace_ms = grace_ms
        version.was_asked = False
        return ""

    def restore(self, number: int) -> str:
        version = self.numbered(number)
        if version is None:
            return "VERSION_NOT_FOUND"
        if version.state != "DESTROY_SCHEDULED":
            return "ILLEGAL_TRANSITION"
        version.state = "COMPROMISED" if version.compromised else "SUSPENDED"
        return ""

    def raise_least(self, number: int) -> str:
        if number > self.primary:
            return "MIN_VERSION_TOO_HIGH"
        self.least = number
        return ""

    def deletable(self) -> str:
        if self.protected:
            return "DELETION_PROTECTED"
        return "" if all(v.state == "DESTROYED" for v in self.versions) else "KEY_HAS_VERSIONS"

    def decrypts(self, number: int) -> bool:
        version = self.numbered(number)
        return version is not None and version.state in DECRYPTING and number >= self.least and not self.disabled

    def encrypts(self) -> bool:
        version = self.numbered(self.primary)
        return version is not None and version.state == "ACTIVE" and not self.disabled


# What a key's protection promises.

ENDED = {"DESTROY_SCHEDULED", "DESTROYED"}


@dataclass(frozen=True)
class SeenVersion:
    """A version as an observer sees it. `material` names its secret, which all its copies share."""

    material: str
    state: str
    compromised: bool
    revoked: bool
    protects: bool
    exports: bool


@dataclass(frozen=True)
class SeenKey:
    """A live or deleted key. `protection`: open, guarded or locked. `base_client`: of a KMIP object."""

    name: str
    is_live: bool
    protection: str
    disabled: bool
    demands: frozenset[str]
    minimums: tuple[int, ...]
    versions: dict[int, SeenVersion]
    base_client: str = ""

    def list_kept(self) -> set[int]:
        return {number for number, version in self.versions.items() if version.state not in ENDED}


@dataclass(frozen=True)
class Step:
    """One call, and all keys before and after it, each under a number that survives its deletion."""

    action: str
    may_update: bool
    before: dict[int, SeenKey]
    after: dict[int, SeenKey]


def find_broken(step: Step) -> set[str]:
    """The promises that a step has broken."""
    broken = set()
    for serial, new in step.after.items():
        old = step.before.get(serial)
        if new.base_client:
            broken |= _check_object(old or new, new)
        if new.is_live and not (old and old.is_live):
            broken |= _check_arrival(step, new)
        elif old is not None:
            broken |= _check_change(old, new)
    for serial, old in step.before.items():
        broken |= _check_removal(step, old, step.after.get(serial))
    return broken


def _name_broken(promises: dict[str, bool]) -> set[str]:
    return {promise for promise, holds in promises.items() if not holds}


def _check_object(old: SeenKey, new: SeenKey) -> set[str]:
    """The owner's client keeps working."""
    number = min(new.versions)
    was = old.versions[number]
    first = new.versions[number]
    is_wanted = was.state in DECRYPTING and not was.revoked
    is_withdrawn = new.disabled or first.revoked or first.state not in DECRYPTING
    is_used = any(version.protects or version.exports for version in new.versions.values())
    return _name_broken(
        {
            "an object is Active until it is withdrawn": (new.base_client == "ACTIVE") != is_withdrawn,
            "a destroyed object is not used": first.state not in ENDED or not is_used,
            "an object gets no other version": new.versions.keys() == old.versions.keys(),
            "an object in use is not destroyed": not (is_wanted and first.state in ENDED),
            "no minimum excludes an object": max(new.minimums) <= max(number, *old.minimums),
        }
    )


def _check_removal(step: Step, old: SeenKey, new: SeenKey | None) -> set[str]:
    """A protected key stays. Only the end of its grace period erases a guarded key without `keys.update`."""
    is_removed = new is None or (old.is_live and not new.is_live)
    lost = old.list_kept() - (new.list_kept() if new else set())
    is_trimmed = step.action == "trim" and all(number < min(old.minimums[:2]) for number in lost)
    is_allowed = step.action == "wait" or (step.may_update and is_removed) or is_trimmed
    return _name_broken(
        {
            "a locked key stays": old.protection != "locked" or not (is_removed or lost),
            "a guarded key stays": old.protection != "guarded" or is_allowed or not (is_removed or lost),
        }
    )


def _check_arrival(step: Step, new: SeenKey) -> set[str]:
    """A compromise is permanent, and a forced restore lifts nothing."""
    earlier = [key for key in step.before.values() if key.name == new.name]
    marked = {version.material for key in earlier for version in key.versions.values() if version.compromised}
    usable = {version.material for version in new.versions.values() if version.state in DECRYPTING}
    unmarked = {v.material for v in new.versions.values() if not v.compromised and v.state != "DESTROYED"}
    replaced = [key for key in earlier if key.is_live]
    stopped = {
        v.material for key in replaced for v in key.versions.values() if v.revoked or v.state == "SUSPENDED"
    }
    return _name_broken(
        {
            f"a compromise outlasts a {step.action}": not marked & unmarked,
            "a restore enables no key": all(new.disabled or not key.disabled for key in replaced),
            "a restore enables no version": not stopped & usable,
            "a restore drops no demand": all(key.demands <= new.demands for key in replaced),
        }
    )


def _check_change(old: SeenKey, new: SeenKey) -> set[str]:
    """A mark stays on its version, and a minimum removes only what was meant."""
    marked = [new.versions[number] for number, version in old.versions.items() if version.compromised]
    changed = [after for before, after in zip(old.minimums, new.minimums, strict=True) if before != after]
    return _name_broken(
        {
            "a compromised version never protects": all(v.compromised and not v.protects for v in marked),
            "a minimum names a version": all(n in new.versions or n < min(new.versions) for n in changed),
        }
    )
