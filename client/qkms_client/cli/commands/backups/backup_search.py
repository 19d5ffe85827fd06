"""Recovers key versions from several backups, one of each history, as if they were one."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from qkms_client.cli.printing.output import print_lines
from qkms_client.errors import BackupInvalid, BackupNotAccepted, QkmsError, RecoveryFailed, VersionDestroyed
from qkms_client.types.names import key_name
from qkms_client.types.restore import RecoveredVersion, VersionRecovery

MAX_NAMES = 1000
"""The most that a node takes in one call."""


class Source(NamedTuple):
    """A backup with its segments. If it is searched for `erased` versions, those end before their erasure."""

    path: Path
    erased: tuple[str, ...] = ()


Recover = Callable[[Source, Sequence[str], bool], VersionRecovery]
"""Recovers what one source has of these names; with True, as a dry run."""


def search_backups(
    backups: Sequence[Path],
    names: Sequence[str],
    recover: Recover,
    list_all: Callable[[], Sequence[Path]],
    *,
    dry_run: bool,
) -> VersionRecovery:
    """Checks every backup before it changes anything.

    The first that has a version supplies it, unless another has it as compromised or revoked. A named version that
    none has at its end may have been erased. It is then sought in the backups of `list_all`, in that order.
    """
    found: dict[Source, VersionRecovery] = {}
    closed: dict[Path, QkmsError] = {}

    def search(source: Source) -> bool:
        """Returns whether the source has any of the names."""
        if source.erased or len(backups) > 1:
            print_lines(f"searching {source.path}", err=True)
        try:
            outcome = recover(source, source.erased or names, True)
        except (RecoveryFailed, BackupInvalid) as error:  # it may need other shares, or a passphrase
            closed[source.path] = error
            return False
        except VersionDestroyed as error:
            error.advice = "or name only the other versions, which --replace-destroyed --dry-run lists"
            raise
        if outcome.versions or not source.erased:
            found[source] = outcome
        return bool(outcome.versions)

    def list_missing() -> tuple[str, ...]:
        held = {each.name for outcome in found.values() for each in outcome.versions}
        held |= {each.partition("/versions/")[0] for each in held}
        return tuple(name for name in map(key_name, names) if name not in held)

    for path in backups:
        search(Source(path))
    if (missing := list_missing()) and all("/versions/" in name for name in missing):
        for path in list_all():
            # The segments end at the first erasure, and another version may have been created only after it.
            while missing and path not in closed and search(Source(path, missing)):
                missing = list_missing()
    if missing:
        name = min(missing, key=lambda each: "/versions/" in each)
        unknown = BackupNotAccepted(f"no history in the folder has material of {name}")
        unknown.advice = "check the name. If the whole key was erased, add --at with a time before that"
        raise next(iter(closed.values()), unknown)
    withdrawn = _find_withdrawn(found)
    for source in () if dry_run else found:
        own = [name for name, (supplier, _) in withdrawn.items() if supplier == source]
        for start in range(0, len(own), MAX_NAMES):
            recover(source, own[start : start + MAX_NAMES], False)
    for source, planned in found.items():
        if not dry_run and any(each.added and each.name not in withdrawn for each in planned.versions):
            found[source] = recover(source, source.erased or names, False)
    warnings = [f"{path} is not searched: {error.message}; name it to try again" for path, error in closed.items()]
    warnings += dict.fromkeys(warning for outcome in found.values() for warning in outcome.warnings)
    versions = (
        withdrawn[each.name][1] if each.name in withdrawn else each for each in _merge(list(found.values()))
    )
    return VersionRecovery(tuple(versions), dry_run, tuple(warnings))


def _find_withdrawn(planned: Mapping[Source, VersionRecovery]) -> dict[str, tuple[Source, RecoveredVersion]]:
    """Returns the versions that the first backup would bring back with fewer limits than another, and that one."""
    offers: dict[str, list[tuple[Source, RecoveredVersion]]] = {}
    for source, outcome in planned.items():
        for version in (each for each in outcome.versions if each.added):
            offers.setdefault(version.name, []).append((source, version))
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
