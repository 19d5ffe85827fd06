"""QKD keys for the traffic between members: the dialing end draws a key, the accepting end collects it.

    dialing end                           accepting end
    KeyOffer(key_ID, nonce, proof)  ---->  collects the key, checks the proof
                                    <----  KeyResponse(key_ID, nonce)
    encrypted frames                   ---->

If the KMEs gave the two ends different keys under one key_ID, the proof reveals it, and the key is not used.

A key outlives a connection and gets fresh nonces on each one, so a link that flaps uses up no keys. A member
that lost the key in a restart says so, and another one is drawn. A key is replaced after some time or some
amount of encrypted data; if no new key is available, the old one stays in use. A peer without keys is accepted
unless `required` (see `LinkEncryption`).

This module runs on the engine's thread. `PeerKeys` works elsewhere and returns its results through a queue that
`poll` empties. The answer to an offer is sent before the first frame under its key can arrive, and the accepting
end keeps the key from then on.
"""

import os
import queue
import random
import time
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field
from hmac import compare_digest
from typing import Protocol

from qkms_node.consensus.model.messages import KeyOffer, KeyResponse, LinkMessage
from qkms_node.consensus.model.settings import LinkEncryption
from qkms_node.consensus.net.connection import Connection
from qkms_node.consensus.net.dialing import Backoff
from qkms_node.consensus.net.identity import PeerRefused
from qkms_node.consensus.net.peer_keys import NOT_YET, PeerKey, PeerKeys
from qkms_node.keys.hierarchy.node_link import NONCE_BYTES, LinkCipher, key_proof
from qkms_node.keys.secret import QkdSecret

_KEPT = 2  # keys per peer: the one in use and its replacement


class Owner(Protocol):
    """The owner of the connections."""

    def send_key_message(self, connection: Connection, message: LinkMessage) -> None: ...
    def needs_keys(self, peer: str) -> bool: ...
    def on_encrypted(self, peer: str) -> None: ...
    def wake(self) -> None: ...


@dataclass
class _Held:
    """A key that this member drew for its traffic to a peer.

    Attributes:
        since: When the key was drawn.
        taken_up: Whether the peer has accepted the key before.
        offer_at: The earliest time at which the key is offered again.
    """

    drawn: PeerKey
    since: float
    taken_up: bool = False
    offer_at: float = 0.0


@dataclass
class _Offer:
    held: _Held
    nonce: bytes
    deadline: float


@dataclass
class _Peer:
    """`held` is the key for traffic to the peer, in use or on offer; `known` are the keys for traffic from it."""

    backoff: Backoff
    held: _Held | None = None
    drawing: bool = False
    problem: str = ""
    dialed: Connection | None = None
    offer: _Offer | None = None
    active: _Held | None = None
    known: OrderedDict[str, QkdSecret] = field(default_factory=OrderedDict)
    collecting: tuple[Connection, KeyOffer] | None = None
    accepted: Connection | None = None  # the accepted connection, once it has a key


class LinkKeys:
    """The keys of all links of the member `node_id`."""

    def __init__(
        self,
        node_id: str,
        cluster_id: str,
        settings: LinkEncryption,
        keys: PeerKeys,
        owner: Owner,
        report: Callable[..., None],
    ) -> None:
        self._id = node_id
        self._cluster_id = cluster_id
        self.settings = settings
        self._keys = keys
        self._owner = owner
        self._report = report
        self._rng = random.Random()  # noqa: S311  # only spreads attempts in time
        self._peers: dict[str, _Peer] = {}
        self._finished: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
        self.both_ways: frozenset[str] = frozenset()
        """The peers with which all traffic, in both directions, is encrypted under QKD keys."""

    def greeted(self, connection: Connection, peer: str) -> None:
        """Starts the key agreement with a dialed peer that has answered the Hello."""
        state = self._of(peer)
        state.dialed = connection
        state.offer = None
        state.active = None
        self._advance(peer, state, time.monotonic())

    def lost(self, connection: Connection) -> None:
        """Forgets the state of a connection that was closed."""
        state = self._peers.get(connection.peer or "")
        if state is None:
            return
        if state.dialed is connection:
            state.dialed = state.offer = state.active = None
        if state.accepted is connection:
            state.accepted = None
        self._note()

    def forget(self, peer: str) -> None:
        """Wipes the keys of a peer that is no longer a member."""
        state = self._peers.pop(peer, None)
        if state is not None:
            for secret in state.known.values():
                secret.wipe()
            for held in (state.held, state.active):
                if held is not None:
                    held.drawn.secret.wipe()
            self._note()

    def poll(self, now: float) -> float:
        """Processes drawn and collected keys, requests new ones, and returns when the next step is due."""
        while not self._finished.empty():
            self._finished.get()()
        return min((self._advance(peer, state, now) for peer, state in self._peers.items()), default=float("inf"))

    def received(self, connection: Connection, peer: str, message: LinkMessage) -> None:
        """Handles an offer or an answer. Raises PeerRefused if it does not belong on the connection."""
        if isinstance(message, KeyOffer) and connection.accepted:
            self._offered(connection, peer, message)
        elif isinstance(message, KeyResponse) and connection is self._of(peer).dialed:
            self._answered(connection, peer, message)
        else:
            raise PeerRefused("a key offer or answer that does not belong on this connection")

    # The dialing end.

    def _advance(self, peer: str, state: _Peer, now: float) -> float:
        """Takes the next step for traffic to the peer; returns when to call again."""
        connection = state.dialed
        offer = state.offer
        held = state.held
        if connection is None or not self._owner.needs_keys(peer):
            return float("inf")
        if offer is not None:
            if now < offer.deadline:
                return offer.deadline
            self._failed(peer, state, "the peer did not answer the offer of a key")
            state.offer = None
            state.held = state.active
            held = state.held
        if held is not None and state.active is not held:
            if now < held.offer_at:
                return held.offer_at
            self._make_offer(peer, state, connection, held, now)
            return now + self.settings.answer_s
        end = held.since + self.settings.rekey_s if held is not None else now
        if now < end and connection.encryptor.bytes < self.settings.rekey_bytes:
            return end
        return self._draw(peer, state, now)

    def _draw(self, peer: str, state: _Peer, now: float) -> float:
        if state.drawing:
            return float("inf")
        if now < state.backoff.due_at:
            return state.backoff.due_at
        state.drawing = True

        def done(found: PeerKey | str) -> None:
            self._later(lambda: self._drawn(peer, state, found))

        self._keys.draw(peer, done, state.active is not None or not self.settings.required)
        return float("inf")

    def _drawn(self, peer: str, state: _Peer, found: PeerKey | str) -> None:
        state.drawing = False
        if isinstance(found, str):
            self._failed(peer, state, found)
            return
        state.held = _Held(found, time.monotonic())

    def _make_offer(self, peer: str, state: _Peer, connection: Connection, held: _Held, now: float) -> None:
        nonce = os.urandom(NONCE_BYTES)
        state.offer = _Offer(held, nonce, now + self.settings.answer_s)
        proof = self._proof(held.drawn, self._id, peer, nonce)
        self._owner.send_key_message(connection, KeyOffer(held.drawn.key_id, nonce, proof))

    def _answered(self, connection: Connection, peer: str, answer: KeyResponse) -> None:
        state = self._of(peer)
        offer = state.offer
        state.offer = None
        if offer is None or offer.held.drawn.key_id != answer.key_id:
            raise PeerRefused("an answer for a key that was not offered")
        now = time.monotonic()
        is_late = answer.problem.startswith(NOT_YET) and not offer.held.taken_up
        if is_late and now < offer.held.since + self.settings.late_s:
            offer.held.offer_at = now + self.settings.retry_min_s
            return
        if answer.problem:
            if not offer.held.taken_up:
                self._failed(peer, state, f"the peer reports: {answer.problem[:200]}")
            # Otherwise the peer lost the key, for example in a restart, and there is no reason to wait.
            if state.held is offer.held:
                state.held = state.active
            return
        connection.encryptor.change(
            self._cipher(offer.held.drawn, self._id, peer, offer.nonce, _whole(answer.nonce))
        )
        before = state.active
        state.active = offer.held
        offer.held.taken_up = True
        if before is not None and before is not offer.held:
            before.drawn.secret.wipe()
        state.backoff.reset(now)
        state.problem = ""
        self._report("consensus.link_sealed", peer=peer, key_id=answer.key_id)
        self._note()
        self._owner.on_encrypted(peer)

    def _failed(self, peer: str, state: _Peer, problem: str) -> None:
        """Delays the next attempt; a key in use stays in use."""
        state.backoff.failed(time.monotonic())
        if problem != state.problem:
            state.problem = problem
            self._report("consensus.link_key_missing", peer=peer, problem=problem)

    # The accepting end.

    def _offered(self, connection: Connection, peer: str, offer: KeyOffer) -> None:
        state = self._of(peer)
        secret = state.known.get(offer.key_id)
        if secret is not None:
            self._accept(connection, peer, offer, secret)
            return
        if not self._owner.needs_keys(peer):
            problem = "its topology has no QKD link between the two nodes"
            self._owner.send_key_message(connection, KeyResponse(offer.key_id, b"", problem))
            return
        if state.collecting is not None:
            if state.collecting[1].key_id != offer.key_id:
                self._owner.send_key_message(
                    connection, KeyResponse(offer.key_id, b"", "it is still collecting another key")
                )
                return
            state.collecting = connection, offer
            return
        state.collecting = connection, offer

        def done(found: QkdSecret | str) -> None:
            self._later(lambda: self._collected(peer, state, found))

        self._keys.collect(peer, offer.key_id, done)

    def _collected(self, peer: str, state: _Peer, found: QkdSecret | str) -> None:
        assert state.collecting is not None
        (connection, offer) = state.collecting
        state.collecting = None
        if not isinstance(found, str):
            state.known[offer.key_id] = found
            while len(state.known) > _KEPT:
                state.known.popitem(last=False)[1].wipe()
        if connection.closed:
            return
        if isinstance(found, str):
            self._owner.send_key_message(connection, KeyResponse(offer.key_id, b"", found))
        else:
            self._accept(connection, peer, offer, found)

    def _accept(self, connection: Connection, peer: str, offer: KeyOffer, secret: QkdSecret) -> None:
        state = self._of(peer)
        expected = self._proof(PeerKey(offer.key_id, secret), peer, self._id, offer.nonce)
        if not compare_digest(expected, offer.proof):
            state.known.pop(offer.key_id).wipe()
            problem = f"{self._id} holds a different key under key_ID {offer.key_id}; a KME is faulty"
            self._owner.send_key_message(connection, KeyResponse(offer.key_id, b"", problem))
            return
        state.known.move_to_end(offer.key_id)
        nonce = os.urandom(NONCE_BYTES)
        connection.decryptor.expect(
            self._cipher(PeerKey(offer.key_id, secret), peer, self._id, offer.nonce, nonce)
        )
        state.accepted = connection
        self._owner.send_key_message(connection, KeyResponse(offer.key_id, nonce, ""))
        self._note()

    def _cipher(
        self, drawn: PeerKey, sender: str, receiver: str, sender_nonce: bytes, receiver_nonce: bytes
    ) -> LinkCipher:
        return LinkCipher(
            drawn.secret,
            cluster_id=self._cluster_id,
            sender=sender,
            receiver=receiver,
            key_id=drawn.key_id,
            sender_nonce=sender_nonce,
            receiver_nonce=receiver_nonce,
        )

    def _proof(self, drawn: PeerKey, sender: str, receiver: str, sender_nonce: bytes) -> bytes:
        return key_proof(
            drawn.secret,
            cluster_id=self._cluster_id,
            sender=sender,
            receiver=receiver,
            key_id=drawn.key_id,
            sender_nonce=sender_nonce,
        )

    def _later(self, work: Callable[[], None]) -> None:
        self._finished.put(work)
        self._owner.wake()

    def _of(self, peer: str) -> _Peer:
        state = self._peers.get(peer)
        if state is None:
            backoff = Backoff(self.settings.retry_min_s, self.settings.retry_max_s, self._rng)
            state = self._peers[peer] = _Peer(backoff)
        return state

    def _note(self) -> None:
        self.both_ways = frozenset(
            peer for peer, state in self._peers.items() if state.active is not None and state.accepted is not None
        )


def _whole(nonce: bytes) -> bytes:
    if len(nonce) != NONCE_BYTES:
        raise PeerRefused(f"a key answer with a nonce of {len(nonce)} bytes instead of {NONCE_BYTES}")
    return nonce
