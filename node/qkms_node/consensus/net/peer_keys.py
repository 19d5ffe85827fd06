"""The engine's source of QKD keys shared with another member; implemented by the node's links."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from qkms_node.keys.secret import QkdSecret

NOT_YET = "the key has not arrived: "
"""The prefix of a problem which says that collecting the key may succeed if it is tried again.

Peers of other releases look for this text, so it must never change.
"""


@dataclass(frozen=True)
class PeerKey:
    """A new key shared with a peer."""

    key_id: str
    secret: QkdSecret


class PeerKeys(Protocol):
    """Called on the engine's thread; never blocks.

    `done` is called once, on any thread, with the key or with the problem in words.
    """

    def draw(self, peer: str, done: Callable[[PeerKey | str], None], can_wait: bool) -> None:
        """Draws a new key, as the master SAE. `can_wait` means that traffic flows even without this key."""
        ...

    def collect(self, peer: str, key_id: str, done: Callable[[QkdSecret | str], None]) -> None:
        """Collects the key that the peer drew."""
        ...
