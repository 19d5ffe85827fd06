"""Commands on certificates."""

from typing import Annotated

import msgspec

from qkms_node.ledger.certificates.records import CertificateId, Selector, Source
from qkms_node.ledger.command import Command, Mutation
from qkms_node.ledger.facts import Facts, Restore, Room, Safeguard
from qkms_node.ledger.since import Since

NOW = 2**48 - 1
"""The latest time that a selector can have."""


def _names_serial_and_issuer(selector: Selector) -> bool:
    return bool(selector.serial and selector.issuer)


class RevokeCertificates(Mutation, frozen=True, tag="revoke_certificates"):
    """Revokes the certificates that `selector` covers, and their login tokens.

    With `at_most_now`, the ledger lowers each time in the selector to its own time if that is earlier. A proposer
    can then give NOW to mean "up to the moment when this is applied". It needs cluster version 13.

    `administrators` has patterns of principals. The tokens that the revoked certificates have issued to those end
    too. The proposer names them, because the ledger does not know the nodes' `[access]`.
    """

    selector: Annotated[Selector, Since(11, when=_names_serial_and_issuer)]
    reason: str = ""
    at_most_now: Annotated[bool | msgspec.UnsetType, Since(13)] = msgspec.UNSET
    administrators: Annotated[tuple[str, ...] | msgspec.UnsetType, Since(22)] = msgspec.UNSET

    FACTS = Facts(since=8, room=Room.WITHDRAWAL, restore=Restore.DEFENCE, safeguard=Safeguard.NONE, detail=())


class ReportedCertificate(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A certificate that a node reports to the inventory.

    Attributes:
        renews: The fingerprint of the certificate from which this one was renewed, if any.
        is_own: Whether the reporting node now uses it as its own certificate.
        is_short_renewal: See `CertificateRecord`.
    """

    id: CertificateId
    expire_ms: int
    source: Source
    renews: str = ""
    is_own: bool = False
    is_short_renewal: Annotated[bool | msgspec.UnsetType, Since(18)] = msgspec.UNSET


class RecordCertificates(Command, frozen=True, tag="record_certificates"):
    """Adds the certificates that a node has issued or met to the inventory, and removes expired ones.

    `uses` has the fingerprints of certificates that clients have called with, each with the time of the call.
    """

    node_id: str
    certificates: tuple[ReportedCertificate, ...]
    uses: Annotated[tuple[tuple[str, int], ...] | msgspec.UnsetType, Since(19)] = msgspec.UNSET

    FACTS = Facts(since=8, room=Room.NONE, restore=Restore.IGNORED, safeguard=Safeguard.NONE, detail=())
