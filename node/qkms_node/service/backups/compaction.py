"""Chooses the parts of a log to join, so that a part every second or two leaves few files. Pure."""

from collections.abc import Iterable, Iterator, Sequence

from qkms.backups.parts import Part

MAX_LOOSE = 16
"""Parts that a growing log may have before some are joined."""


def plan_joins(parts: Iterable[Part], full_span: int, *, is_growing: bool) -> Iterator[Sequence[Part]]:
    """Yields runs of parts that follow each other without a gap. A part of `full_span` stays as it is."""
    runs: list[list[Part]] = [[]]
    reached = 0
    for part in sorted(parts, key=lambda each: (each.first, -each.last)):
        if part.last <= reached:
            continue
        if part.first != reached + 1 or part.span >= full_span:
            runs.append([])
        if part.span < full_span:
            runs[-1].append(part)
        reached = part.last
    if is_growing:
        runs[-1] = _choose_newest(runs[-1])
    return (run for run in runs if len(run) > 1)


def _choose_newest(run: list[Part]) -> list[Part]:
    """Returns the newest parts of a growing log that are worth joining; none while the log has few parts.

    A part is copied only into one of at least twice its span, so each byte is copied a few times at most. For
    example, if the spans end in 8, 2, 1, 1, the last three can be joined, but the part of span 8 has to wait.
    """
    if len(run) <= MAX_LOOSE:
        return []
    return next((run[place:] for place, part in enumerate(run) if part.span <= run[-1].last - part.last), [])
