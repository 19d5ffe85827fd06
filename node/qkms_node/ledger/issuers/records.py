"""The record of an issuer. It holds no secret."""

import re

from qkms_node.ledger.records import Record

_HTTPS = re.compile(r"https://[^/?#@\s]+([/?][^#\s]*)?")


def is_https_url(text: str) -> bool:
    """Whether nodes may fetch from there. A password in it would be stored in clear."""
    return _HTTPS.fullmatch(text) is not None


class IssuerSettings(Record, frozen=True, omit_defaults=True):
    """Which tokens are accepted, and what they are exchanged for.

    `url`: the claim `iss`. `claims`: for each claim, patterns of which one must match. `principal`: a template
    (`access.claims`). `ttl_ms`: the lifetime of a login. The public keys are `jwks`, a JWK Set in JSON; or else
    at `jwks_url`; or else where OpenID Connect Discovery at `url` says. `ca`: PEM; replaces the system's CAs for
    those requests.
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
    """`generation`: the revision at which it was created, or its logins were last revoked. A login names the
    generation, and ends with it.
    """

    issuer_id: str
    settings: IssuerSettings
    generation: int
    create_ms: int
    update_ms: int
    revision: int
