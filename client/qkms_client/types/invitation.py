"""One-time tokens for new nodes: generated here and shown once; the cluster knows only their hash.

Text form: `{node_id}.{base64url of 32 random bytes}`, so that a token shows which node it is for.
"""

import base64
import hashlib
import secrets
from dataclasses import dataclass, field
from datetime import timedelta

from qkms_client.types.cluster import Member
from qkms_client.types.header import Header
from qkms_client.types.secret import _Redacted

TOKEN_BYTES = 32


@dataclass(frozen=True, repr=False, eq=False)
class Invitation(_Redacted):
    """The recorded member, and the secret token with which its node can join within `ttl`.

    `ca_fingerprint`: SHA-256 of the cluster's CA (DER) in hexadecimal, by which the new node recognises the
    cluster. `replayed`: this request had already taken effect. If that was in an earlier call, `token` is
    empty: only that call had it.
    """

    member: Member
    token: str
    ttl: timedelta
    ca_fingerprint: str
    replayed: bool
    request_id: str
    header: Header | None = field(default=None)


def generate_token() -> bytes:
    """Generates a token."""
    return secrets.token_bytes(TOKEN_BYTES)


def format_token(node_id: str, token: bytes) -> str:
    """The token in its text form."""
    return f"{node_id}.{base64.urlsafe_b64encode(token).rstrip(b'=').decode()}"


def hash_token(token: bytes) -> bytes:
    """The hash by which the cluster knows a token."""
    return hashlib.sha256(token).digest()
