"""Records of certificates and their revocations. Serial numbers are as `qkms.serials` normalises them."""

from enum import IntEnum
from typing import Annotated

from msgspec import UNSET, UnsetType

from qkms_node.ledger.records import Record
from qkms_node.ledger.since import Since


class CertificateId(Record, frozen=True):
    """What decides whether a certificate is revoked.

    `fingerprint`: SHA-256 of its DER. `issuers`: SHA-256 of the public key of each CA in its verified chain, the
    root last. Both are hexadecimal. `first_issue_ms`: when its lineage began. `platform`: who vouches for a
    platform identity, `issuers/ID` or `trustDomains/NAME`. `generation`: that of the issuer at the login. Both
    need cluster version 10.
    """

    fingerprint: str
    serial: str
    principal: str
    first_issue_ms: int
    issuers: tuple[str, ...]
    platform: Annotated[str | UnsetType, Since(10)] = UNSET
    generation: Annotated[int | UnsetType, Since(10)] = UNSET


class Selector(Record, frozen=True, omit_defaults=True):
    """The certificates that a revocation covers, in one of three ways.

    `serial`: the lineage of that certificate. The serial numbers of different CAs may be equal: with `principal`,
    only under that name; with `issuer`, which needs cluster version 11, only what that CA key has signed itself.
    `principal` and `issued_before_ms`: the principal's lineages that began before that time.
    `issuer`: all with that CA key in their chain, except those in the inventory before `keep_known_before_ms`.
    """

    serial: str = ""
    principal: str = ""
    issued_before_ms: int = 0
    issuer: str = ""
    keep_known_before_ms: int = 0


class RevocationRecord(Record, frozen=True):
    """A revocation, which is permanent. `revoked_by`: a principal."""

    selector: Selector
    reason: str
    revoked_by: str
    revoke_ms: int


class Source(IntEnum):
    """How a certificate entered the inventory; numbers are those of the protocol."""

    FIRST_USE = 1
    REGISTERED = 2
    ENROLLED = 3
    RENEWED = 4


class CertificateRecord(Record, frozen=True):
    """An entry of the inventory. `node_id`: the node that reported it.

    `known_ms` and `first_issuers`: when the inventory first had it, and its issuers. A certificate that a node has
    renewed inherits both from its predecessor. `in_use_ms`: when its node last began to use it; 0 for a client's.
    """

    id: CertificateId
    expire_ms: int
    source: Source
    node_id: str
    known_ms: int
    first_issuers: tuple[str, ...]
    in_use_ms: int = 0

    @property
    def has_moved(self) -> bool:
        """Whether renewals took it out from under a CA, so that only this record ties it to that CA."""
        return not set(self.first_issuers) <= set(self.id.issuers)
