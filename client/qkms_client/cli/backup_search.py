"""Recovers key versions from several backups, one of each history, as if they were one."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from qkms_client.cli.output import print_lines
from qkms_client.errors import BackupInvalid, BackupNotAccepted, QkmsError, RecoveryFailed, VersionDestroyed
from qkms_client.types.names import key_name
from qkms_client.types.restore import RecoveredVersion, VersionRecovery

MAX_NAMES = 1000
"""The most that a node takes in one call."""

Recover = Callable[[Path, Sequence[str], bool], VersionRecovery]
"""Recovers what one backup has of these names; with True, as a dry run."""


def search_backups(
    backups: Sequence[Path], names: Sequence[str], recover: Recover, *, dry_run: bool
) -> VersionRecovery:
    """Checks every backup before it changes anything.

    The first that has a version supplies it, unless another has it as compromised or revoked.
    """
    found: dict[Path, VersionRecovery] = {}
    closed: dict[Path, QkmsError] = {}
    for path in backups:
        print_lines(f"searching {path}", err=True)
        try:
            found[path] = recover(path, names, True)
        except (RecoveryFailed, BackupInvalid) as error:  # it may need other shares, or a passphrase
            closed[path] = error
        except VersionDestroyed as error:
            error.advice = "or name only the other versions, which --replace-destroyed --dry-run lists"
            raise
    for name in map(key_name, names):
        held = (each.name for outcome in found.values() for each in outcome.versions)
        if not any(each == name or each.startswith(f"{name}/versions/") for each in held):
            missing = BackupNotAccepted(f"no history in the folder has material of {name}")
            missing.advice = "check the name, or give a time at which it existed (--at)"
            raise next(iter(closed.values()), missing)
    withdrawn = _find_withdrawn(found)
    for path in () if dry_run else found:
        own = [name for name, (supplier, _) in withdrawn.items() if supplier == path]
        for start in range(0, len(own), MAX_NAMES):
            recover(path, own[start : start + MAX_NAMES], False)
    for path, planned in found.items():
        if not dry_run and any(each.added and each.name not in withdrawn for each in planned.versions):
            found[path] = recover(path, names, False)
    warnings = [f"{path} is not searched: {error.message}; name it to try again" for path, error in closed.items()]
    warnings += dict.fromkeys(warning for outcome in found.values() for warning in outcome.warnings)
    versions = (
        withdrawn[each.name][1] if each.name in withdrawn else each for each in _merge(list(found.values()))
    )
    return VersionRecovery(tuple(versions), dry_run, tuple(warnings))


def _find_withdrawn(planned: Mapping[Path, VersionRecovery]) -> dict[str, tuple[Path, RecoveredVersion]]:
    """Returns the versions that the first backup would bring back with fewer limits than another, and that one."""
    offers: dict[str, list[tuple[Path, RecoveredVersion]]] = {}
    for path, outcome in planned.items():
        for version in (each for each in outcome.versions if each.added):
            offers.setdefault(version.name, []).append((path, version))
    strictest = {
        name: max(each, key=lambda offer: (offer[1].state == "COMPROMISED", offer[1].deactivated))
        for name, each in offers.items()
    }
    return {name: offer for name, offer in strictest.items() if offer != offers[name][0]}


def _merge(outcomes: Sequence[VersionRecovery]) -> tuple[RecoveredVersion, ...]:
    """Keeps every note: only one history may know that a version is compromised."""
    merged: dict[str, RecoveredVersion] = {}
    for version in (each for outcome in outcomes for each in outcome.versions):
        first = merged.get(version.name, version)
        notes = dict.fromkeys(note for each in (first, version) for note in each.note.split("; ") if note)
        merged[version.name] = replace(first, note="; ".join(notes))
    return tuple(merged.values())
