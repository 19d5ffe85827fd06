"""Records of the topology: what the operator declares, and what each node reports about its KMEs."""

from enum import IntEnum
from typing import Literal

from qkms_node.ledger.records import Record

OnExhaustion = Literal["fall_back", "wait", "refuse"]
"""The values of `root.on_exhaustion`, the strictest last."""


class RootPolicy(IntEnum):
    """How root epochs are seeded. A higher one is stricter; numbers are those of the protocol."""

    PQC_ONLY = 1
    PREFER_QKD = 2
    REQUIRE_QKD = 3

    def __str__(self) -> str:
        return self.name.lower()


class LinkRecord(Record, frozen=True):
    """A QKD link between two sites. `kmes`: the KME at each, by the name that its nodes give it."""

    sites: tuple[str, str]
    kmes: tuple[str, str]
    relays: tuple[str, ...] = ()


class DeclarationRecord(Record, frozen=True):
    """The part of the topology that the operator has declared. The module `topology` discovers the rest.

    Attributes:
        sites: The members of each site, by the site's name.
        links: The QKD links, or None if they are to be discovered.
        revision: The revision of the declaration's last change.
    """

    sites: dict[str, tuple[str, ...]] = {}
    links: tuple[LinkRecord, ...] | None = None
    witnesses: tuple[str, ...] = ()
    preferred_site: str = ""
    root_policy: RootPolicy | None = None
    revision: int = 0


class AttachmentRecord(Record, frozen=True):
    """What a node reports about itself: its [root] settings, its KMEs, and all that those KMEs have told it.

    Attributes:
        kmes: The names of the KMEs in the node's configuration.
        identities: For each KME, the certificates and the id with which it has answered. The key is a digest of
            the KME's name and address.
        links: For each peer, the name of a KME that has reported a link to that peer.
    """

    node_id: str
    root_policy: RootPolicy
    kmes: tuple[str, ...] = ()
    identities: dict[str, tuple[str, ...]] = {}
    links: dict[str, str] = {}
    on_exhaustion: OnExhaustion = "fall_back"
    rotation_period_ms: int = 0

    @property
    def all_identities(self) -> frozenset[str]:
        """The identities of all its KMEs."""
        return frozenset(identity for known in self.identities.values() for identity in known)
