"""Records of revocations and of the inventory of certificates.

A lineage is a certificate together with all that were renewed from it.
"""

from dataclasses import field
from datetime import datetime
from enum import IntEnum

from qkms_client.types.frozen import frozen
from qkms_client.types.header import Header
from qkms_client.types.omitted import OMITTED


class CertificateSource(IntEnum):
    """How a certificate entered the inventory."""

    UNSPECIFIED = 0
    FIRST_USE = 1
    REGISTERED = 2
    ENROLLED = 3
    RENEWED = 4

    @classmethod
    def _missing_(cls, value: object) -> CertificateSource:
        return cls.UNSPECIFIED


@frozen
class CertificateSelector:
    """The certificates that a revocation covers, in one of three ways.

    `serial` (hexadecimal): the lineage of that certificate; with `principal`, only under that name; with `issuer`,
    only what that CA has signed itself. Begin it with `0x` if it has no letters, and so could be decimal.
    `principal`: its lineages that began before `issued_before`, by default now.
    `issuer` (SHA-256 of a CA's public key, in hexadecimal): all with that CA in their chain, except those that the
    inventory had before `keep_known_before`. `nodes/ID` stands for every intermediate CA that this node has held.

    `certificates` (PEM or DER) begins with the certificate that `serial`, or else `issuer`, names. Give it if you
    have it: with its chain, it spares other CAs' equal serial numbers; a CA may be followed by the CAs under it.

    Leave out the fields that you do not need. An empty `serial`, `principal` or `issuer` is refused, because the
    revocation would cover more without it.
    """

    serial: str = OMITTED
    principal: str = OMITTED
    issued_before: datetime | None = None
    issuer: str = OMITTED
    keep_known_before: datetime | None = None
    certificates: bytes = field(default=b"", repr=False)


@frozen
class Revocation:
    """A revocation, which is permanent. `revoked_by`: a principal."""

    name: str
    selector: CertificateSelector
    reason: str
    revoked_by: str
    revoke_time: datetime | None


@frozen
class KnownCertificate:
    """An entry of the inventory.

    `first_issue_time`: when its lineage began. `known_time`: since when the inventory has it, or its predecessor.
    `issuers`: as in CertificateSelector, the root last. `revocation`: the name of one that covers it, or empty.
    """

    fingerprint: str
    serial: str
    principal: str
    lineage: str
    first_issue_time: datetime | None
    expire_time: datetime | None
    issuers: tuple[str, ...]
    source: CertificateSource
    known_time: datetime | None
    revocation: str


@frozen
class RevocationImpact:
    """What a revocation ends and leaves, as far as the inventory knows. Each list has at most 200 entries.

    `remaining`: valid certificates of the same principals, or from the revoked CA. `leftovers`: the names of
    join tokens, members, recovery keys, issuers, grants, tokens, roles and policies that those may have created or
    changed; they stay. `risks`: why it needs `force`. `warnings`: where it may cover more or less than was named.
    `is_recognised`: false if the cluster knows nothing by that name, which is then probably a mistake.
    `ended`: the names of the tokens and grants that end because their principal is revoked.
    """

    revoked: tuple[KnownCertificate, ...]
    revoked_count: int
    remaining: tuple[KnownCertificate, ...]
    remaining_count: int
    ended_logins: int
    leftovers: tuple[str, ...]
    risks: tuple[str, ...]
    warnings: tuple[str, ...] = ()
    is_recognised: bool | None = None
    ended: tuple[str, ...] = ()


@frozen
class RevocationResult:
    """`changed` is false after a dry run, and if `revocation` is an earlier one that covers as much.

    `also_revoked`: further revocations that the selector needed, such as those of the CAs under an issuer.
    """

    revocation: Revocation
    impact: RevocationImpact
    changed: bool
    replayed: bool = False
    header: Header | None = field(default=None, compare=False, repr=False)
    also_revoked: tuple[Revocation, ...] = ()
