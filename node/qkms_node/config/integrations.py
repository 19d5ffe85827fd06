"""[integrations]: listeners for the protocols of other key management systems."""

from pathlib import Path
from typing import Literal

from qkms_node.config.fields import Section
from qkms_node.config.tls import ListenerSection


class XksSection(ListenerSection, frozen=True, kw_only=True):
    """[integrations.xks] the external key store for AWS KMS."""

    credentials_file: Path
    """File with the credentials that AWS signs its requests with; mode 0600."""
    prefix: str = ""
    """Path before `/kms/xks/v1`."""
    check_callers: tuple[Literal["awsPrincipalArn", "kmsKeyArn"], ...] = ()
    """Fields of a request with ARNs that policy must allow too: the AWS caller, and the key in AWS KMS."""


class IntegrationsSection(Section, frozen=True):
    """[integrations] listeners for programs that speak the protocols of other key management systems."""

    vault: ListenerSection | None = None
    """The transit engine of HashiCorp Vault and OpenBao."""
    xks: XksSection | None = None
    kmip: ListenerSection | None = None
    """This one serves KMIP 1.0 to 2.1."""
