"""The record of an issuer. It holds no secret."""

import re

from qkms_node.ledger.records import Record

_HTTPS = re.compile(r"https://[^/?#@\s]+([/?][^#\s]*)?")


def is_https_url(text: str) -> bool:
    """Returns whether `text` is an HTTPS URL that nodes may fetch.

    The URL may not contain a user name or password, because the ledger would store them in clear.
    """
    return _HTTPS.fullmatch(text) is not None


class IssuerSettings(Record, frozen=True, omit_defaults=True):
    """Which of an issuer's tokens are accepted, and what they are exchanged for.

    The issuer's public keys come from `jwks` if it is set, or else from `jwks_url`. Without either, nodes find
    them by OpenID Connect Discovery at `url`.

    Attributes:
        url: The value that a token's `iss` claim must have.
        claims: For each required claim, a list of patterns of which one must match.
        principal: The template from which the caller's principal is made (`access.claims`).
        ttl_ms: The lifetime of a login.
        jwks: A JWK Set, in JSON.
        ca: CA certificates in PEM, which nodes trust instead of the system's when they fetch the keys.
    """

    url: str
    audience: str
    claims: dict[str, tuple[str, ...]]
    principal: str
    ttl_ms: int
    jwks: str = ""
    jwks_url: str = ""
    ca: str = ""
    description: str = ""


class IssuerRecord(Record, frozen=True):
    """An issuer with its settings.

    `generation` is the revision at which the issuer was created, or at which its logins were last revoked. Each
    login names the generation, and is valid only while the issuer still has it.
    """

    issuer_id: str
    settings: IssuerSettings
    generation: int
    create_ms: int
    update_ms: int
    revision: int
