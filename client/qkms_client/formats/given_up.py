"""Finds the audit records that `continue-alone` or `accept-loss` gave up, in the copies beside scheduled backups.

The survivor continues the chain of records from where it stood. The lost nodes may have gone further, and their
copies then have a branch that no later backup knows: whatever it revoked works again.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from qkms.audit import fields_of, number_of

MAX_NAMED = 20
_WITHDRAWALS = (
    *("revoke_", "compromise_", "destroy_", "disable_", "deactivate_", "delete_", "discard_", "close_", "remove_"),
    *("update_", "change_", "configure_", "expose_", "create_policy", "create_role", "set_recovery"),
)


def find_given_up(
    copies: Mapping[int, Sequence[Path]], history: int, read_lines: Callable[[Path], Iterator[bytes]]
) -> list[bytes]:
    """Returns the records of earlier histories after their fork from `history`. `copies`: files, by history."""
    earlier = [paths for each, paths in copies.items() if each < history]
    own = {hash(line): number_of(line) for path in copies.get(history, ()) if earlier for line in read_lines(path)}
    numbers, found = set(own.values()), set[bytes]()
    for paths in earlier if own else ():
        fork = max((own.get(hash(line), 0) for path in paths for line in read_lines(path)), default=0)
        if fork and fork + 1 in numbers:
            found.update(line for path in paths for line in read_lines(path) if number_of(line) > fork)
    return sorted(found, key=lambda line: (number_of(line), line))


def is_version_mark(line: bytes) -> bool:
    """Whether the record may have compromised or revoked a key version."""
    with suppress(ValueError):
        return fields_of(line).get("method") in ("compromise_version", "deactivate_version", "change_object")
    return False


def describe_given_up(lines: Sequence[bytes]) -> Iterator[str]:
    """Yields a warning that names the records that may have withdrawn something, if there are any."""
    names = []
    for line in lines:
        with suppress(ValueError):
            fields = fields_of(line)
            if str(fields.get("method")).startswith(_WITHDRAWALS):
                names.append(f"{fields['method']} {fields.get('resource', '')} (record {number_of(line)})")
    if names:
        more = f", and {len(names) - MAX_NAMED} more in the folder `audit`" if len(names) > MAX_NAMED else ""
        yield (
            f"continue-alone or accept-loss gave up {len(lines)} audit records, which are not replayed; repeat "
            f"these, unless you have: {', '.join(names[:MAX_NAMED])}{more}"
        )
