"""Edits and compares the claims that an issuer requires. Pure.

A token needs every claim, with a value that matches one of its patterns. So another claim narrows access, and
another pattern widens it.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from qkms.access_patterns import covers

RequiredClaims = Mapping[str, tuple[str, ...]]


@dataclass(frozen=True)
class ClaimEdit:
    """A change of one claim. The removals come first, so `remove_all` with `add` replaces its patterns."""

    name: str
    add: tuple[str, ...] = ()
    remove: tuple[str, ...] = ()
    remove_all: bool = False


class EditRefused(Exception):
    """An edit does not fit the claims."""


def edit_claims(claims: RequiredClaims, edits: Iterable[ClaimEdit]) -> dict[str, tuple[str, ...]]:
    """Returns the claims after the edits. Raises EditRefused."""
    edited = dict(claims)
    for edit in edits:
        if patterns := _edit_patterns(edited.get(edit.name, ()), edit):
            edited[edit.name] = patterns
        else:
            edited.pop(edit.name, None)
    if not edited:
        raise EditRefused("no claim would remain, so every token could log in; add one, or sub=* to mean that")
    return edited


def list_widenings(old: RequiredClaims, new: RequiredClaims) -> Iterator[str]:
    """Describes each way in which `new` may accept a token that `old` refuses."""
    for name, patterns in old.items():
        required = f"{name}={' or '.join(patterns)}"
        if name not in new:
            yield f"no longer requires {required}"
        elif added := [each for each in new[name] if not covers(patterns, each)]:
            yield f"accepts {name}={' or '.join(added)}, where it required {required}"


def _edit_patterns(patterns: tuple[str, ...], edit: ClaimEdit) -> tuple[str, ...]:
    if (edit.remove or edit.remove_all) and not patterns:
        raise EditRefused(f"cannot remove {edit.name}, which the issuer does not require; check the name")
    if missing := [each for each in edit.remove if each not in patterns]:
        raise EditRefused(f"cannot remove {edit.name}={missing[0]}; its patterns are {', '.join(patterns)}")
    kept = [] if edit.remove_all else [each for each in patterns if each not in edit.remove]
    if not (kept or edit.add or edit.remove_all):
        raise EditRefused(
            f"{edit.name} would have no pattern left; to accept any value, remove the claim by its name alone"
        )
    return tuple(dict.fromkeys((*kept, *edit.add)))
