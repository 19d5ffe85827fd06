"""Rules for changing keys as Vault does: their configuration, trimming, and certificate chains."""

from itertools import takewhile

from msgspec.structs import replace

from qkms_node.ledger.commands import ConfigureKey, Outcome, SetCertificateChain, TrimKey
from qkms_node.ledger.keys.grace import forget_waits
from qkms_node.ledger.keys.numbers import iterate_numbers
from qkms_node.ledger.keys.records import KeyRecord, TransitRecord, VersionState
from qkms_node.ledger.keys.rules import check_changes, touch, with_changes, with_next_rotation
from qkms_node.ledger.keys.transitions import Step, next_state
from qkms_node.ledger.keys.usage import Use, version_for
from qkms_node.ledger.keys.versions import schedule_erasure
from qkms_node.ledger.registry import applies
from qkms_node.ledger.state import Refusal, State


def settings_of(key: KeyRecord, participle: str, advice: str) -> TransitRecord:
    """Returns the key's settings for Vault's API, or refuses if the key has none.

    Such a key was not created under Vault's rules, and its creator relies on other ones. `participle`, such as
    "deleted", and `advice` complete the message of the refusal.
    """
    if not key.transit:
        raise Refusal(
            "DELETION_PROTECTED",
            f"keys/{key.key_id} cannot be {participle} here: it was created through another API, or before "
            f"cluster version 9; {advice}",
            name=f"keys/{key.key_id}",
        )
    return key.transit


def require_unpinned(key: KeyRecord) -> None:
    """Refuses a key whose deletion protection an operator has turned on."""
    if key.transit and key.transit.pinned:
        raise Refusal(
            "DELETION_PROTECTED",
            f"an operator has protected keys/{key.key_id} from deletion; only `qkms keys update` takes that off",
            name=f"keys/{key.key_id}",
        )


@applies(ConfigureKey)
def configure_key(state: State, command: ConfigureKey) -> Outcome:
    """Sets the given settings; if the key has them already, nothing changes."""
    key = state.key(command.key_id)
    changes = command.changes
    settings = settings_of(key, "configured", "retry")
    check_changes(state, key, changes)
    if changes.deletion_protection is False:
        require_unpinned(key)
    changed = with_configuration(key, command)
    minimums = max(1, changed.min_decrypt), changed.min_encrypt
    if minimums != (max(1, key.min_decrypt), key.min_encrypt):
        if 0 < changed.min_encrypt < changed.min_decrypt:
            raise _refuse(f"min_encryption_version {changed.min_encrypt} is below min_decryption_version")
        if min(minimums) < settings.min_available:
            raise _refuse(f"neither minimum can be below min_available_version, {settings.min_available}")
    if changed == key:
        return Outcome(state.revision, note="already so", key=key)
    return touch(state, with_next_rotation(state, changed))


def with_configuration(key: KeyRecord, command: ConfigureKey) -> KeyRecord:
    """Returns the key with the command's settings applied, without checking them. The key must have `transit`."""
    assert key.transit
    backs_up = key.transit.allow_plaintext_backup or command.allow_plaintext_backup
    return replace(
        with_changes(key, command.changes, command.request),
        exportable=key.exportable or command.exportable,
        transit=replace(key.transit, allow_plaintext_backup=backs_up),
    )


@applies(TrimKey)
def trim_key(state: State, command: TrimKey) -> Outcome:
    """Trims versions that the key's minimums have put out of use. As in Vault, it needs no `deletion_allowed`."""
    key = state.key(command.key_id)
    least = command.min_available
    settings = settings_of(key, "trimmed", "destroy its old versions with `qkms keys destroy`")
    require_unpinned(key)
    if least < max(1, settings.min_available):
        raise _refuse(f"min_available_version must be at least {max(1, settings.min_available)}")
    if not key.min_encrypt:
        raise _refuse("min_available_version cannot be set before min_encryption_version is; configure that first")
    if least > (limit := min(key.min_encrypt, max(1, key.min_decrypt))):
        raise _refuse(
            f"min_available_version cannot be above {limit}, the lower of the key's two minimum versions"
        )
    if least == settings.min_available:
        return Outcome(state.revision, note="already trimmed", key=key)
    return trim(state, key, least, command.grace_ms)


def trim(state: State, key: KeyRecord, least: int, grace_ms: int) -> Outcome:
    """Schedules the erasure of the versions below `least`, except those that are active or staged.

    Unlike `trim_key`, it does not check whether the key may be trimmed.
    """
    assert key.transit
    destroy_ms = state.time_ms + grace_ms
    scheduled = VersionState.DESTROY_SCHEDULED
    for number in list(takewhile(least.__gt__, iterate_numbers(state, key.key_id))):
        version = state.versions[key.key_id, number]
        if version.state is not scheduled and next_state(version.state, Step.SCHEDULE_DESTROY):
            state.versions[key.key_id, number] = replace(version, state=scheduled, destroy_ms=destroy_ms)
            forget_waits(state, key.key_id, number)
            schedule_erasure(state, key.key_id, number, grace_ms)
    return touch(state, replace(key, transit=replace(key.transit, min_available=least)))


@applies(SetCertificateChain)
def set_certificate_chain(state: State, command: SetCertificateChain) -> Outcome:
    """Stores the chain of a usable version, in place of any earlier one."""
    key, version = version_for(state, command.key_id, command.version, Use.PROCESS)
    if version.public_key != command.public_key:
        raise _refuse(f"the first certificate is not for keys/{key.key_id}/versions/{version.version}")
    if state.chains.get((key.key_id, version.version)) == command.chain:
        return Outcome(state.revision, note="already so", key=key)
    state.chains[key.key_id, version.version] = command.chain
    return touch(state, key)


def _refuse(problem: str) -> Refusal:
    return Refusal("INVALID_FIELD", problem)
