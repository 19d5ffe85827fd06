"""Commands on issuers. They need cluster version 10."""

from qkms_node.ledger.command import Mutation
from qkms_node.ledger.issuers.records import IssuerSettings


class CreateIssuer(Mutation, frozen=True, tag="create_issuer"):
    """Adds an issuer."""

    issuer_id: str
    settings: IssuerSettings


class UpdateIssuer(Mutation, frozen=True, tag="update_issuer"):
    """Replaces an issuer's settings, and with `revoke_logins` ends its logins; `expected_revision` 0 matches any."""

    issuer_id: str
    expected_revision: int
    settings: IssuerSettings
    revoke_logins: bool = False


class DeleteIssuer(Mutation, frozen=True, tag="delete_issuer"):
    """Removes an issuer, and ends its logins."""

    issuer_id: str
    expected_revision: int
