"""Changes of keys: what is offered in which state, and what each will do to this very key."""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import partial

from qkms.grace_period import LONG_GRACE_MS, extend_grace
from qkms_client.aio.client import AsyncClient
from qkms_client.console.keys.key_states import (
    explain_outage,
    find_primary,
    find_purpose,
    name_unusable,
    name_versions,
    split_versions,
)
from qkms_client.descriptions.inventory import describe_period
from qkms_client.descriptions.key_updates import surprises_verifiers
from qkms_client.descriptions.versions import describe_loss
from qkms_client.types import Key, KeyDeletion, KeyRotation, KeyState, KeyVersion, NodeStatus, VersionState

LONG_GRACE = timedelta(milliseconds=LONG_GRACE_MS)
_GRACE_SETTING = "limits.default_destroy_grace_ms"
_ENDED = (VersionState.DESTROY_SCHEDULED, VersionState.DESTROYED)


@dataclass(frozen=True)
class Change:
    """A change that an operator may choose.

    Attributes:
        effects: Sentences that say what will happen.
        run: Makes the change. It takes the request id, so a retry has no second effect.
        obstacle: Why the cluster would refuse the change now, or an empty text.
        not_before: The time until which the cluster refuses the change.
        grace: The time from the change to the erasure that it schedules.
        withdraws: The version that callers can then no longer use.
    """

    label: str
    effects: Sequence[str]
    run: Callable[..., Awaitable[object]]
    dangerous: bool = False
    obstacle: str = ""
    not_before: datetime | None = None
    grace: timedelta | None = None
    withdraws: KeyVersion | None = None


def of_key(client: AsyncClient, key: Key, versions: Sequence[KeyVersion]) -> list[Change]:
    """What can be done to a whole key."""
    if key.state is KeyState.DELETED:
        return []
    if key.erase_time:
        effect = "The key is not erased. It stays disabled, and its versions are as they were."
        return [Change("Restore", [effect], partial(client.restore_key, key))]
    if key.state is KeyState.DISABLED:
        outage = explain_outage(replace(key, state=KeyState.ENABLED), find_primary(key, versions))
        effects = [
            f"The key is enabled, but that is not enough. {outage}"
            if outage
            else "Everybody whom policy allows can use the key again."
        ]
        return [Change("Enable", effects, partial(client.enable_key, key))]
    effects = ["Every call that uses the key fails until it is enabled again.", *_warn_of_leases(key)]
    if scheduled := [each.version for each in versions if each.state is VersionState.DESTROY_SCHEDULED]:
        effects.append(f"Calls then no longer postpone the erasure of {name_versions(scheduled)}.")
    disable = Change("Disable", effects, partial(client.disable_key, key), dangerous=True)
    if key.partner_id or (
        key.protection and key.protection.rotation in (KeyRotation.FIXED, KeyRotation.BY_IMPORT)
    ):
        return [disable]
    found = _list_rotations(client, key, versions)
    if key.staged_version:
        obstacle = f"Version {key.staged_version} is staged. Activate or abort it first."
        return [*(replace(each, obstacle=obstacle) for each in found), disable]
    effect = "A new version is created. It is not used until it is validated and activated."
    return [*found, Change("Stage", [effect], partial(client.stage_version, key)), disable]


def _list_rotations(client: AsyncClient, key: Key, versions: Sequence[KeyVersion]) -> list[Change]:
    work = find_purpose(key).work
    expected = key.primary_version
    older = list(_describe_older(key, versions))
    at_once = f"A new version is created, and is used for {work} from now on."
    surprise = "Verifiers reject the new version's signatures until they have its public key."
    if not key.lead_time:
        effects = [at_once, *([surprise] if surprises_verifiers(key, None) else []), *older]
        return [Change("Rotate", effects, partial(client.rotate_key, key, expected_primary_version=expected))]
    lead_time = describe_period(key.lead_time)
    later = f"The next version is published now, and is used for {work} after the lead time of {lead_time}."
    outage = explain_outage(key, find_primary(key, versions))
    gradual = partial(client.begin_rotation, key, expected_primary_version=expected)
    immediate = partial(client.rotate_key, key, expected_primary_version=expected, immediately=True)
    obstacle = f"{outage} Rotate immediately instead." if outage else ""
    return [
        Change("Rotate", [later, *older], gradual, obstacle=obstacle),
        Change("Rotate immediately", [at_once, surprise, *older], immediate, dangerous=True),
    ]


def _describe_older(key: Key, versions: Sequence[KeyVersion]) -> Iterator[str]:
    purpose = find_purpose(key)
    usable, unusable = split_versions(key, versions)
    if usable:
        names = name_versions([each.version for each in usable])
        yield f"The {purpose.products} of {names} can still be {purpose.checked}."
    if unusable:
        names = name_unusable(key, unusable)
        yield f"The {purpose.products} of {names} cannot be {purpose.checked}, and this does not change that."


def _warn_of_leases(key: Key) -> list[str]:
    return ["A client that holds a lease can go on until that lease ends."] if key.allow_leases else []


def of_version(
    client: AsyncClient, key: Key, versions: Sequence[KeyVersion], version: KeyVersion, nodes: Iterable[NodeStatus]
) -> list[Change]:
    """What can be done to one of a key's versions. The `nodes` tell the grace period."""
    if key.erase_time:
        return []
    match version.state:
        case VersionState.PRE_ACTIVATION:
            return _of_staged(client, key, versions, version)
        case VersionState.ACTIVE | VersionState.DEACTIVATED:
            return [_disable(client, key, version)]
        case VersionState.SUSPENDED:
            return [_enable(client, key, version), _destroy(client, key, versions, version, nodes)]
        case VersionState.COMPROMISED:
            return [_destroy(client, key, versions, version, nodes)]
        case VersionState.DESTROY_SCHEDULED:
            state = "compromised" if version.compromise_time else "disabled"
            effect = f"Version {version.version} is not erased. It stays {state}."
            return [Change("Restore", [effect], partial(client.restore_version, version))]
    return []


def _of_staged(client: AsyncClient, key: Key, versions: Sequence[KeyVersion], version: KeyVersion) -> list[Change]:
    number = version.version
    effects = [f"Version {number} is erased at once, without a grace period, and its number is not used again."]
    if key.primary_version:
        effects.append(f"Version {key.primary_version} stays the primary version.")
    if version.partner:
        effects.append(f"If {version.partner.partner_id} uses its copy, you cannot read what it protects.")
    abort = Change("Abort", effects, partial(client.abort_version, version), dangerous=True)
    staging = version.staging
    if staging is not None and staging.validate_time is None:
        effects = [f"The cluster checks that a quorum of nodes can unwrap version {number}. It is not used yet."]
        if version.partner:
            effects.append(
                "This does not check that the partner has the same key; qkms keys validate --ticket does."
            )
        return [Change("Validate", effects, partial(client.validate_version, version)), abort]
    replaced = f", in place of version {key.primary_version}" if key.primary_version else ""
    effect = f"Version {number} is used for {find_purpose(key).work} from now on{replaced}."
    activate = Change(
        "Activate",
        [effect, *_describe_older(key, versions)],
        partial(client.activate_version, version, expected_primary_version=key.primary_version),
        obstacle="The key is disabled. Enable it first." if key.state is KeyState.DISABLED else "",
        not_before=staging.activate_after_time if staging else None,
    )
    return [activate, abort]


def _disable(client: AsyncClient, key: Key, version: KeyVersion) -> Change:
    purpose = find_purpose(key)
    number = version.version
    effects = [
        f"The {purpose.products} of version {number} cannot be {purpose.checked} until it is enabled again."
    ]
    if version.state is VersionState.ACTIVE:
        effects.insert(
            0,
            f"Version {number} is the primary version. All {purpose.work} with this key fails until you enable "
            "it again, or another version replaces it.",
        )
    effects += _warn_of_leases(key)
    return Change("Disable", effects, partial(client.disable_version, version), dangerous=True, withdraws=version)


def _enable(client: AsyncClient, key: Key, version: KeyVersion) -> Change:
    purpose = find_purpose(key)
    number = version.version
    if key.state is KeyState.DISABLED:
        effects = [f"Version {number} is enabled, but nobody can use it while the whole key is disabled."]
    elif number < key.min_decrypt_version:
        effects = [
            f"Version {number} is enabled, but stays unusable: the key's minimum is {key.min_decrypt_version}."
        ]
    else:
        effects = [f"The {purpose.products} of version {number} can be {purpose.checked} again."]
        if number == key.primary_version:
            effects.append(
                f"As the primary version, it is used for {purpose.work} again, unless it was deactivated."
            )
    return Change("Enable", effects, partial(client.enable_version, version))


def _destroy(
    client: AsyncClient, key: Key, versions: Sequence[KeyVersion], version: KeyVersion, nodes: Iterable[NodeStatus]
) -> Change:
    primary = find_primary(key, versions)
    is_old = (
        key.state is KeyState.ENABLED
        and primary is not None
        and primary != version
        and primary.state not in _ENDED
    )
    graces = sorted({grace for node in nodes if (grace := predict_grace(node, is_old=is_old)) is not None})
    periods = " or ".join(describe_period(grace) or "0 seconds" for grace in graces)
    if not graces:
        first = "is erased after a grace period that is unknown, because no node has reported its settings."
    elif len(graces) > 1:
        first = f"is erased after a grace period of {periods}, depending on the node that takes the call."
    else:
        first = f"is erased after a grace period of {periods}." if graces[0] else "is erased at once."
    effects = [f"Version {version.version} {first}", f"After the erasure, {describe_loss(key.algorithm)}."]
    if graces and graces[0]:
        postponed = (
            ", and each call for it begins the grace period again" if is_old and graces[0] >= LONG_GRACE else ""
        )
        effects.append(f"Until then you can restore it{postponed}.")
    if version.version == key.primary_version:
        effects.append(f"It is the primary version, so {find_purpose(key).work} fails until another replaces it.")
    is_locked = key.protection is not None and key.protection.deletion is KeyDeletion.LOCKED
    return Change(
        "Destroy",
        effects,
        partial(client.destroy_version, version),
        dangerous=True,
        obstacle="The key is protected from deletion. Lift that with qkms keys update first." if is_locked else "",
        grace=graces[0] if graces else None,
        withdraws=version,
    )


def predict_grace(node: NodeStatus, *, is_old: bool) -> timedelta | None:
    """Returns the grace period that a node would choose, or None if it does not report its settings.

    `is_old` is true for an old version of a key in use.
    """
    value = node.settings.get(_GRACE_SETTING, "")
    if node.witness or not value.isdecimal():
        return None
    return timedelta(milliseconds=extend_grace(int(value)) if is_old else int(value))
