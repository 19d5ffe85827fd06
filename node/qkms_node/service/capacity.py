"""Limits the size of the ledger: warns when it is 80% full, and refuses to add to it when it is full.

Commands are checked before they are proposed, against this node's copy of the ledger, so concurrent calls may
exceed a limit slightly. Commands that end or revoke something are always allowed.
"""

import structlog

from qkms_node.config_sections import LimitsSection
from qkms_node.errors import QkmsError
from qkms_node.ledger import commands as c
from qkms_node.ledger.state import State
from qkms_node.service.ledger_store import LedgerStore
from qkms_node.telemetry.state import Use

log = structlog.get_logger(__name__)

WARN_AT = 0.8
ENDING = (
    c.AbortVersion,
    c.CloseSession,
    c.CompromiseVersion,
    c.DeactivateVersion,
    c.DeleteKey,
    c.DestroyVersion,
    c.DisableKey,
    c.DisableVersion,
    c.RemoveMember,
    c.RevokeGrant,
    c.RevokeToken,
)
# By name of the limit: the commands that count against it, and advice for the operator.
_GROWING: dict[str, tuple[type[c.AnyCommand] | type[c.Mutation], str]] = {
    "max_requests": (c.Mutation, "requests are remembered for a day: send fewer"),
    "max_keys": (c.CreateKey, "the names of deleted keys count too and stay reserved"),
    "max_sessions": (c.OpenSession, "close finished sessions; they count for another hour"),
    "max_scheduled": (c.Mutation, "rotate keys, and change rotation periods, less often"),
}


class Capacity:
    """Checks the ledger against `[limits]` of the configuration."""

    def __init__(self, limits: LimitsSection, store: LedgerStore) -> None:
        self._limits = limits
        self._store = store
        self._warned: frozenset[str] = frozenset()

    def uses(self) -> list[Use]:
        """Current use of each limit."""
        with self._store.view() as state:
            return [Use(name, _held(state, name), getattr(self._limits, name)) for name in _GROWING]

    def check(self, command: c.AnyCommand) -> None:
        """Raises QkmsError LEDGER_FULL if the command would exceed a limit."""
        if not isinstance(command, c.Mutation) or isinstance(command, ENDING):
            return
        for use in self.uses():
            counted, advice = _GROWING[use.what]
            if use.used < use.limit or not isinstance(command, counted):
                continue
            with self._store.view() as state:
                if command.request.request_id in state.requests:
                    return
            raise QkmsError(
                "LEDGER_FULL",
                f"nothing was written: the ledger holds {use.used:,} of {use.limit:,} (limits.{use.what}); "
                f"{advice}, or ask the operator to raise the limit",
                limit=use.what,
            )

    @property
    def warnings(self) -> list[str]:
        """Warnings for limits that are nearly reached."""
        full = [use for use in self.uses() if use.used >= WARN_AT * use.limit]
        said = [f"the ledger holds {u.used:,} of at most {u.limit:,}: limits.{u.what}" for u in full]
        names = frozenset(use.what for use in full)
        if names - self._warned:
            log.warning("ledger.fills_up", problem="; ".join(said))
        self._warned = names
        return said


def _held(state: State, name: str) -> int:
    match name:
        case "max_requests":
            return len(state.requests)
        case "max_keys":
            return len(state.keys) + len(state.tombstones)
        case "max_sessions":
            return len(state.sessions)
        case _:
            return len(state.due)
