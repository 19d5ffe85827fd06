"""Decides which version of a key may be used, and for what; nothing else does. Pure.

As in NIST SP 800-57 Part 1 Rev. 5, section 5.3, applying protection (encrypting,
signing, deriving for new use) has stricter conditions than processing data that is
already protected.
"""

from collections.abc import Iterator
from enum import Enum
from itertools import islice

from qkms_node.keys.algorithms import MACS
from qkms_node.keys.grade import Grade, satisfies
from qkms_node.ledger.keys.conditions import require_enabled, require_primary
from qkms_node.ledger.keys.grace import is_in_use
from qkms_node.ledger.keys.lead_time import is_published
from qkms_node.ledger.keys.numbers import first_number, iterate_numbers
from qkms_node.ledger.keys.protection import Deletion, derive_deletion
from qkms_node.ledger.keys.records import KeyRecord, VersionRecord, VersionState
from qkms_node.ledger.keys.transitions import DECRYPTS, ENCRYPTS
from qkms_node.ledger.kmip.labels import DEACTIVATED, is_object
from qkms_node.ledger.kmip.objects import is_destroyed
from qkms_node.ledger.roots.provenance import require_version, requirements_of
from qkms_node.ledger.state import Refusal, State

_MAX_RATED = 10_000
"""Reading this many versions takes a few milliseconds."""
_SEARCHES = DECRYPTS | {VersionState.COMPROMISED}


class Use(Enum):
    """The purpose that a version is requested for."""

    PROTECT = "protect"
    PROCESS = "process"
    EXPORT = "be exported"
    """Like PROCESS, but once a KMIP object is destroyed, any later versions that it has are refused too."""
    RETRIEVE = "be retrieved"
    """KMIP's Get. Like PROCESS, but the specification also serves a compromised object."""
    PUBLISH = "be published"
    """Like PROCESS, but also the validated next version of a key that signs."""
    SEARCH = "serve a search"
    """Like PROCESS, for the MACs in an index. That protects nothing new, so a compromised version serves."""


def version_for(state: State, key_id: str, number: int | None, use: Use) -> tuple[KeyRecord, VersionRecord]:
    """Returns the key and its version `number` (None: the primary one), if it may be used for this purpose.

    Refuses with KEY_NOT_FOUND, KEY_DELETED, KEY_DISABLED, NO_PRIMARY_VERSION, VERSION_NOT_FOUND,
    VERSION_CONFLICT, VERSION_STAGED, VERSION_DISABLED, VERSION_COMPROMISED, VERSION_DESTROYED or VERSION_TOO_OLD.
    """
    key = state.key(key_id)
    require_enabled(key)
    if number is None and not key.primary:
        advice = _advise_partner(key) or "stage or import one"
        raise Refusal("NO_PRIMARY_VERSION", f"keys/{key_id} has no active version yet; {advice}")
    version = state.version(key_id, key.primary if number is None else number)
    _require_state(key, version, use)
    require_recent(key, version, use)
    if use in (Use.PROTECT, Use.EXPORT):
        require_undestroyed(state, key)
    return key, version


def require_undestroyed(state: State, key: KeyRecord) -> None:
    """Refuses a destroyed KMIP object with VERSION_DESTROYED. Earlier releases may have given it more versions."""
    if is_destroyed(state, key):
        raise Refusal(
            "VERSION_DESTROYED",
            f"keys/{key.key_id} is a destroyed KMIP object: its later versions only decrypt and verify; "
            "use another key",
            state=VersionState.DESTROYED.name,
        )


def require_recent(key: KeyRecord, version: VersionRecord, use: Use) -> None:
    """Refuses a version below the key's minimum for this purpose with VERSION_TOO_OLD."""
    least = max(key.min_decrypt, key.min_encrypt) if use is Use.PROTECT else key.min_decrypt
    if version.version < least:
        raise Refusal(
            "VERSION_TOO_OLD",
            f"keys/{key.key_id}/versions/{version.version} is below {least}, "
            f"the least version that may {use.value}",
            least=least,
        )


def require_unrevoked(state: State, key: KeyRecord, number: int) -> None:
    """Refuses a version that KMIP has revoked with VERSION_DISABLED.

    Before cluster version 10, only a label recorded that; KMIP knows only the first version of a key.
    """
    if number in (key.revoked or ()) or (DEACTIVATED in key.labels and number == first_number(state, key.key_id)):
        raise Refusal(
            "VERSION_DISABLED",
            f"keys/{key.key_id}/versions/{number} was revoked over KMIP: it only decrypts and verifies; "
            "use a newer version",
            state=VersionState.DEACTIVATED.name,
        )


def iterate_searched(state: State, key: KeyRecord) -> Iterator[int]:
    """Yields the superseded versions that a search by MAC has to try, in ascending order.

    A client's index may hold MACs from any version that was once active, is not below the key's minimums, and is
    not erased. Versions that cannot be used now, such as disabled or scheduled ones, are included. A version that
    was recovered from a backup may have a higher number than the primary one.
    """
    for number in iterate_numbers(state, key.key_id, max(key.min_decrypt, key.min_encrypt) - 1):
        version = state.versions[key.key_id, number]
        if number != key.primary and version.activate_ms and version.state is not VersionState.DESTROYED:
            yield number


def require_unsearched(state: State, key_id: str, number: int, target: VersionState) -> None:
    """Refuses with ILLEGAL_TRANSITION to put a version that searches by MAC use into a state that stops them."""
    if not is_in_use(state, key_id):
        return
    key = state.keys[key_id]
    if not (key.allow_older_versions and key.algorithm in MACS and number in iterate_searched(state, key)):
        return
    present = state.versions[key_id, number].state
    if target is VersionState.SUSPENDED:
        is_refused = present in DECRYPTS  # in any other state, disabling is a retry, or has a refusal of its own
    else:
        is_refused = present is not target and derive_deletion(key) is not Deletion.LOCKED  # so has a lock
    if is_refused:
        raise Refusal(
            "ILLEGAL_TRANSITION",
            f"keys/{key_id}/versions/{number} still serves searches of an index, which would fail without it; "
            f"index its data again with the primary version, and run `qkms keys update {key_id} "
            f"--min-encrypt-version {number + 1}` first. If the version has leaked, mark it as compromised. To "
            "end all use of the key, disable the whole key",
            state=present.name,
        )


def find_stopped_search(state: State, key_id: str) -> VersionRecord | None:
    """Returns the version whose state makes searches by MAC fail although the key is in use, if there is one."""
    if not is_in_use(state, key_id) or not (key := state.keys[key_id]).allow_older_versions:
        return None
    if (primary := state.versions[key_id, key.primary]).state not in ENCRYPTS:
        return primary
    older = (state.versions[key_id, number] for number in iterate_searched(state, key))
    return next((version for version in older if version.state not in _SEARCHES), None)


def lacks_imports(state: State, key: KeyRecord) -> bool:
    """Whether no imported version is left from the key's minimum on. A key with too many versions gets a no."""
    numbers = list(islice(iterate_numbers(state, key.key_id, key.min_decrypt - 1), _MAX_RATED + 1))
    versions = (state.versions[key.key_id, number] for number in numbers)
    return len(numbers) <= _MAX_RATED and all(
        each.grade is not Grade.IMPORTED or each.state is VersionState.DESTROYED for each in versions
    )


def list_published(state: State, key_id: str) -> tuple[list[int], int]:
    """Returns the numbers of the versions that may verify or decrypt, and the number of the published next one.

    The second result is 0 if no next version is published. An unknown key is refused as by `State.key`.
    """
    key = state.key(key_id)
    numbers = () if key.disabled else iterate_numbers(state, key_id, key.min_decrypt - 1)
    is_next = key.staged and not key.disabled and is_published(key, state.versions[key_id, key.staged])
    return [n for n in numbers if state.versions[key_id, n].state in DECRYPTS], key.staged if is_next else 0


def require_demands_met(state: State, key: KeyRecord, version: VersionRecord) -> None:
    """Refuses a version that does not meet the key's current requirements on grade, relays and QBER.

    When a key's requirements are tightened, only its primary version is checked against them. So call this before
    a superseded version protects data. The code is GRADE_TOO_LOW, RELAYS_REFUSED or QBER_TOO_HIGH.
    """
    name = f"keys/{key.key_id}"
    if key.required_grade and not satisfies(version.grade, required := Grade(key.required_grade)):
        raise Refusal(
            "GRADE_TOO_LOW",
            f"{name} requires grade {required.name}, and its version {version.version} has {version.grade.name}; "
            "use the latest version",
            grade=version.grade.name,
            required=required.name,
        )
    require_version(state, name, version, requirements_of(key))


def _advise_partner(key: KeyRecord) -> str:
    """How a shared key gets a primary version; empty for any other key."""
    if not key.partner_id:
        return ""
    if key.staged:
        return f"activate version {key.staged}, after validating it"
    return f"run `qkms keys stage {key.key_id} --partner {key.partner_id}`, and activate that version"


def _require_state(key: KeyRecord, version: VersionRecord, use: Use) -> None:
    if version.state in (ENCRYPTS if use is Use.PROTECT else _SEARCHES if use is Use.SEARCH else DECRYPTS):
        return
    if use is Use.PUBLISH and is_published(key, version):
        return
    name = f"keys/{key.key_id}/versions/{version.version}"
    match version.state:
        case VersionState.PRE_ACTIVATION:
            raise Refusal("VERSION_STAGED", f"{name} is staged: it is not used before it is activated")
        case VersionState.DEACTIVATED if version.version != key.primary:
            require_primary(key, version.version)
        case VersionState.DEACTIVATED:
            advice = _advise_partner(key) or "rotate the key, or use another"
            raise Refusal(
                "VERSION_DISABLED",
                f"{name} is DEACTIVATED: it only decrypts and verifies; {advice}",
                state=version.state.name,
            )
        case VersionState.COMPROMISED:
            if (use is not Use.PROTECT and key.allow_compromised_decrypt) or (
                use is Use.RETRIEVE and is_object(key)
            ):
                return
            raise Refusal(
                "VERSION_COMPROMISED",
                f"{name} is compromised: it never protects again, and decrypts only where the key has "
                "allow_compromised_decrypt",
            )
        case VersionState.DESTROY_SCHEDULED:
            raise Refusal(
                "VERSION_DESTROYED",
                f"{name} is DESTROY_SCHEDULED and is not used; restore it with `qkms keys restore` before its "
                "grace period ends, and enable it",
                state=version.state.name,
            )
        case VersionState.DESTROYED:
            raise Refusal(
                "VERSION_DESTROYED",
                f"{name} is DESTROYED and is not used; recover it with `qkms backup recover` while a backup still "
                "has it",
                state=version.state.name,
            )
        case _:
            raise Refusal(
                "VERSION_DISABLED",
                f"{name} is {version.state.name}: it cannot {use.value}",
                state=version.state.name,
            )
