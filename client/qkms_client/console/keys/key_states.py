"""What a key and its versions can do now, in the words of its kind. Pure."""

from collections.abc import Sequence
from dataclasses import dataclass

from qkms.findings import join_with_and
from qkms_client.descriptions import keys
from qkms_client.types import Key, KeyState, KeyVersion, VersionState
from qkms_client.types.algorithms import ENCRYPTION, KEMS, MACS, SIGNATURES

MAX_NAMED = 6
_STATES = {
    VersionState.PRE_ACTIVATION: "staged",
    VersionState.SUSPENDED: "disabled",
    VersionState.DESTROY_SCHEDULED: "to be destroyed",
}


@dataclass(frozen=True)
class Purpose:
    """The words for one kind of key: its `work` makes `products`, which are later `checked`."""

    work: str
    products: str
    checked: str


def find_purpose(key: Key) -> Purpose:
    """Returns the words for a key's algorithm."""
    if key.algorithm in SIGNATURES & ENCRYPTION:
        return Purpose("signing and encryption", "signatures and ciphertexts", "verified or decrypted")
    if key.algorithm in SIGNATURES:
        return Purpose("signing", "signatures", "verified by the cluster")
    if key.algorithm in MACS:
        return Purpose("computation of MACs", "MACs", "verified")
    if key.algorithm in KEMS:
        return Purpose("key encapsulation", "encapsulated secrets", "decapsulated")
    if key.algorithm in ENCRYPTION:
        return Purpose("encryption", "ciphertexts", "decrypted")
    return Purpose("use", "results", "used")


def name_state(version: KeyVersion) -> str:
    """Returns a version's state in words. One that was destroyed without ever being active is "aborted"."""
    if version.state is VersionState.DESTROYED and version.activate_time is None:
        return "aborted"
    return _STATES.get(version.state, version.state.name.lower())


def name_key_state(key: Key, primary: KeyVersion | None) -> str:
    """Returns a key's state, with that of its primary version if an enabled key cannot use it."""
    if key.erase_time:
        return "to be erased"
    state = keys.describe_state(key).lower().replace("_", " ")
    if state not in ("enabled", "active"):
        return state
    if not key.primary_version:
        return f"{state}, but without a primary version"
    if primary is None:
        return f"{state}, primary version unknown"
    return (
        state
        if primary.state is VersionState.ACTIVE
        else f"{state}, but its primary version is {name_state(primary)}"
    )


def find_primary(key: Key, versions: Sequence[KeyVersion]) -> KeyVersion | None:
    """Returns the primary version, if it is among these."""
    return next((each for each in versions if each.version == key.primary_version), None)


def explain_outage(key: Key, primary: KeyVersion | None) -> str:
    """Says why a key that is not deleted cannot do its work, or returns an empty text."""
    work = find_purpose(key).work
    if key.state is KeyState.DELETED:
        return ""
    if key.erase_time:
        return f"The key will be erased at {key.erase_time:%Y-%m-%d %H:%M} UTC, and every call that uses it fails."
    if key.state is KeyState.DISABLED:
        return "The key is disabled, so every call that uses it fails."
    if not key.primary_version:
        return f"All {work} fails, because the key has no primary version yet."
    if primary is not None and primary.state is not VersionState.ACTIVE:
        return f"All {work} fails, because the primary version {primary.version} is {name_state(primary)}."
    return ""


def split_versions(key: Key, versions: Sequence[KeyVersion]) -> tuple[list[KeyVersion], list[KeyVersion]]:
    """Returns the versions that can decrypt or verify, and those that were once in use and cannot."""
    states = {VersionState.ACTIVE, VersionState.DEACTIVATED}
    if key.allow_compromised_decrypt:
        states.add(VersionState.COMPROMISED)
    usable: list[KeyVersion] = []
    unusable: list[KeyVersion] = []
    for each in versions:
        if each.state in states and each.version >= key.min_decrypt_version:
            usable.append(each)
        elif each.activate_time is not None:
            unusable.append(each)
    return usable, unusable


def name_versions(names: Sequence[object]) -> str:
    """Returns a text such as "versions 1 and 2". Of many versions, it names only the last."""
    texts = [str(name) for name in names[-MAX_NAMED:]]
    if len(names) > MAX_NAMED:
        texts.append(f"{len(names) - MAX_NAMED:,} older")
    return f"{'version' if len(names) == 1 else 'versions'} {join_with_and(texts)}"


def name_unusable(key: Key, versions: Sequence[KeyVersion]) -> str:
    """Names versions that cannot decrypt or verify, each with the reason."""
    least = key.min_decrypt_version
    return name_versions(
        [
            f"{each.version} ({name_state(each) if each.version >= least else 'below the minimum'})"
            for each in versions
        ]
    )
