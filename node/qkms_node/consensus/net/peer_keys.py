"""The engine's source of QKD keys shared with another member; implemented by the node's links."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from qkms_node.keys.secret import QkdSecret


@dataclass(frozen=True)
class PeerKey:
    """A new key shared with a peer."""

    key_id: str
    secret: QkdSecret


class PeerKeys(Protocol):
    """Called on the engine's thread; never blocks.

    `done` is called once, on any thread, with the key or with the problem in words.
    """

    def draw(self, peer: str, done: Callable[[PeerKey | str], None]) -> None:
        """Draws a new key, as master."""
        ...

    def collect(self, peer: str, key_id: str, done: Callable[[QkdSecret | str], None]) -> None:
        """Collects the key that the peer drew."""
        ...
