"""Commands on sessions between two principals, and on the keys that a master SAE draws for its slaves.

Encryptors send no request id. The serving node generates one, so that it can retry a proposal whose outcome it
does not know. Retries are recognised by the key records and their tombstones instead of the ledger's memory of
requests, which many encryptors would otherwise fill.
"""

from typing import Annotated

import msgspec

from qkms_node.ledger.command import ClientCommand, Mutation
from qkms_node.ledger.facts import Facts, Restore, Room, Safeguard
from qkms_node.ledger.sessions.records import AnswerRecord, FreshRecord, OfferRecord
from qkms_node.ledger.since import Since


class OpenSession(Mutation, frozen=True, tag="open_session"):
    """Offers a session to another principal."""

    session_id: str
    responder: str
    suite: int
    offer: OfferRecord
    required_grade: int
    ttl_ms: int

    FACTS = Facts(since=1, room=Room.SESSION, restore=Restore.IGNORED, safeguard=Safeguard.NONE, detail=())


class AnswerSession(Mutation, frozen=True, tag="answer_session"):
    """Answers an offer with the responder's public values."""

    session_id: str
    answer: AnswerRecord

    FACTS = Facts(since=1, room=Room.REQUEST, restore=Restore.IGNORED, safeguard=Safeguard.NONE, detail=())


class ConfirmSession(Mutation, frozen=True, tag="confirm_session"):
    """Adds a participant's confirmation tag."""

    session_id: str
    tag: bytes

    FACTS = Facts(since=1, room=Room.REQUEST, restore=Restore.IGNORED, safeguard=Safeguard.NONE, detail=())


class CloseSession(Mutation, frozen=True, tag="close_session"):
    """Ends a session."""

    session_id: str

    FACTS = Facts(since=1, room=Room.WITHDRAWAL, restore=Restore.DEFENCE, safeguard=Safeguard.NONE, detail=())


class NewSaeKey(msgspec.Struct, frozen=True):
    """A new key_ID (UUID) and its wrapped key."""

    key_id: str
    sealed: bytes
    fresh: Annotated[FreshRecord | msgspec.UnsetType, Since(13)] = msgspec.UNSET


class DrawSaeKeys(ClientCommand, frozen=True, tag="draw_sae_keys"):
    """Stores new keys for `slaves`; the first is the one named in the URL path. `epoch`: wraps the keys.

    `max_waiting`: the limit of uncollected keys for the pair of master and first slave, including these.
    `ttl_ms`: how long the keys can be collected.
    """

    master: str
    slaves: tuple[str, ...]
    size_bits: int
    epoch: int
    new_keys: tuple[NewSaeKey, ...]
    max_waiting: int
    ttl_ms: int

    FACTS = Facts(since=1, room=Room.SCHEDULED, restore=Restore.IGNORED, safeguard=Safeguard.NONE, detail=())


class CollectSaeKeys(ClientCommand, frozen=True, tag="collect_sae_keys"):
    """Delivers these keys of `master` to `slave`, all or none."""

    master: str
    slave: str
    key_ids: tuple[str, ...]

    FACTS = Facts(since=1, room=Room.NONE, restore=Restore.IGNORED, safeguard=Safeguard.NONE, detail=())
