"""Remembers whose tokens were, so that the audit record of a refused token can name its principal.

The ledger deletes a token when it is revoked or expires. So each node follows the creations in the ledger's window
of mutations. After a start, it knows the tokens that are still valid, and those that were created in that window.
"""

from itertools import islice

from qkms.audit import fields_of
from qkms_node.ledger.access.tokens import MAX_TOKENS
from qkms_node.service.ledger.store import LedgerStore

MAX_ENDED = MAX_TOKENS // 2
"""How many ended tokens are remembered at least. Those that were created first are forgotten first."""


class TokenOwners:
    """The principals of present and former tokens. Use it only on the event loop."""

    def __init__(self, store: LedgerStore) -> None:
        self._store = store
        self._principals: dict[str, str] = {}
        self._read = -1

    def find(self, token_id: str) -> str:
        """Returns the principal of a token, or an empty text if that is unknown."""
        self.follow()
        return self._principals.get(token_id, "")

    async def follow_in_pass(self, _: object) -> None:
        """Runs `follow` as a task of the node's upkeep, so that it sees a token before that ends."""
        self.follow()

    def follow(self) -> None:
        """Learns of the tokens that were created since the last call."""
        known = self._principals
        with self._store.view() as state:
            unread = state.audit_length - self._read
            if not 0 <= unread <= len(state.audit):  # a start, a snapshot or a restore
                known.update((name, token.principal) for name, token in state.tokens.items())
                unread = len(state.audit)
            self._read = state.audit_length
            for line in islice(reversed(state.audit), unread):
                if b'"method":"create_token"' in line and (fields := fields_of(line))["method"] == "create_token":
                    name = fields["resource"].removeprefix("tokens/")
                    known[name] = fields.get("detail", {}).get("principal", "")
            if len(known) > len(state.tokens) + 2 * MAX_ENDED:
                for name in [name for name in known if name not in state.tokens][:-MAX_ENDED]:
                    del known[name]
