"""Holds the engine's messages until they may be sent.

PySyncObj uses it as its transport. No message reaches the network before `release`. The engine calls it when no
message can reveal a vote, a term or an acknowledgement that a power loss could undo.
"""

from collections.abc import Callable, Mapping
from typing import Any, Protocol

from pysyncobj.node import Node
from pysyncobj.transport import Transport

from qkms_node.consensus.model.messages import Forward, Message, ProbeResponse, ReadIndex

_WITHOUT_LOG = (Forward, ProbeResponse, ReadIndex)


class Network(Protocol):
    """Carries messages to connected peers, in order and at most once per connection."""

    def send(self, peer: str, messages: list[Message]) -> None:
        """Queues without blocking. Drops messages to peers that are not connected."""
        ...

    def admit(self, members: Mapping[str, str]) -> None:
        """Restricts connections to these members (id -> host:port); this member may be among them."""
        ...

    def flush(self) -> None:
        """Sends queued messages as far as possible without blocking."""
        ...


class Outbox(Transport):  # type: ignore[misc]  # the library is untyped
    """Collects the messages of one tick. `translate` converts the library's dicts to messages."""

    def __init__(self, network: Network, translate: Callable[[dict[str, Any]], Message]) -> None:
        super().__init__(None, None, [])
        self._network = network
        self._translate = translate
        self._waiting: dict[str, list[Message]] = {}

    def send(self, node: Node, message: Any) -> bool:
        """Queues a message created by the library until the end of the tick."""
        self.put(node.id, self._translate(message))
        return True

    def put(self, peer: str, message: Message) -> None:
        """Queues a message created by qkms."""
        self._waiting.setdefault(peer, []).append(message)

    def has(self, peer: str) -> bool:
        """True if a message for `peer` is queued."""
        return peer in self._waiting

    def release(self) -> None:
        """Passes all queued messages to the network and sends them."""
        if self._waiting:
            waiting = self._waiting
            self._waiting = {}
            for peer in sorted(waiting):
                self._network.send(peer, waiting[peer])
            self._network.flush()

    def release_requests(self) -> None:
        """Sends the messages that callers wait for, and that say nothing about this member's log."""
        for peer, messages in sorted(self._waiting.items()):
            early: list[Message] = [each for each in messages if isinstance(each, _WITHOUT_LOG)]
            if early:
                messages[:] = [each for each in messages if not isinstance(each, _WITHOUT_LOG)]
                self._network.send(peer, early)
        self._network.flush()

    def drop(self, peer: str) -> None:
        """Discards messages to a peer whose connection is lost."""
        self._waiting.pop(peer, None)
