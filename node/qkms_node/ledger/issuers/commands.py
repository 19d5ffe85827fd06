"""Commands on issuers."""

import msgspec

from qkms_node.ledger.command import Mutation
from qkms_node.ledger.facts import Facts, Restore, Room, Safeguard
from qkms_node.ledger.issuers.records import IssuerSettings


class IssuerChanges(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The fields of IssuerSettings; None: unchanged."""

    url: str | None = None
    audience: str | None = None
    claims: dict[str, tuple[str, ...]] | None = None
    principal: str | None = None
    ttl_ms: int | None = None
    jwks: str | None = None
    jwks_url: str | None = None
    ca: str | None = None
    description: str | None = None


class CreateIssuer(Mutation, frozen=True, tag="create_issuer"):
    """Adds an issuer."""

    issuer_id: str
    settings: IssuerSettings

    FACTS = Facts(
        since=10, room=Room.REQUEST, restore=Restore.UNDONE, safeguard=Safeguard.NONE, detail=("settings",)
    )


class UpdateIssuer(Mutation, frozen=True, tag="update_issuer"):
    """Changes an issuer, and with `revoke_logins` ends its logins; `expected_revision` 0 matches any."""

    issuer_id: str
    expected_revision: int
    changes: IssuerChanges
    revoke_logins: bool = False

    FACTS = Facts(
        since=10,
        room=Room.WITHDRAWAL,
        restore=Restore.DEFENCE,
        safeguard=Safeguard.NONE,
        detail=("changes", "revoke_logins"),
    )


class DeleteIssuer(Mutation, frozen=True, tag="delete_issuer"):
    """Removes an issuer, and ends its logins."""

    issuer_id: str
    expected_revision: int

    FACTS = Facts(since=10, room=Room.WITHDRAWAL, restore=Restore.DEFENCE, safeguard=Safeguard.NONE, detail=())
