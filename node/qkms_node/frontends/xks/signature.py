"""Verifies AWS Signature Version 4. Pure: no clock and no IO."""

import hashlib
import hmac
import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from urllib.parse import parse_qsl, quote, unquote, urlsplit

SERVICE = "kms-xks-proxy"
ALGORITHM = "AWS4-HMAC-SHA256"
MAX_SKEW_S = 300
NO_MATCH = "the access key id is unknown, or the signature does not match"
_AUTHORIZATION = re.compile(
    rf"{ALGORITHM}\s+Credential=([A-Z2-7]{{16,64}})/(\d{{8}})/([a-z0-9-]{{1,40}})/{SERVICE}/aws4_request,\s*"
    r"SignedHeaders=([a-z0-9;-]{1,400}),\s*Signature=([0-9a-f]{64})"
)


class SignatureRefused(Exception):
    """The request is not signed by a known credential; the message says why, without the expected signature."""


@dataclass(frozen=True)
class Signed:
    """What was signed. `target`: path and query as sent; `headers`: by name in lower case."""

    method: str
    target: str
    headers: Mapping[str, str]
    body: bytes


@dataclass(frozen=True)
class Claim:
    """The signature parameters in the headers of a request."""

    access_key_id: str
    scope: tuple[str, ...]
    signed_headers: list[str]
    signature: str


def read_claim(headers: Mapping[str, str], now_s: float) -> Claim:
    """Checks what needs no body. Raises SignatureRefused."""
    found = _AUTHORIZATION.fullmatch(headers.get("authorization", "").strip())
    if found is None:
        raise SignatureRefused(f"the Authorization header is missing, or not {ALGORITHM} for {SERVICE}")
    access_key_id, day, region, names, signature = found.groups()
    signed = names.split(";")
    if not {"host", "x-amz-date"} <= set(signed):
        raise SignatureRefused("the signature does not cover the headers host and x-amz-date")
    sent = headers.get("x-amz-date", "")
    if abs(_seconds(sent) - now_s) > MAX_SKEW_S or not sent.startswith(day):
        raise SignatureRefused(f"the request is dated {sent[:20]!r}, more than five minutes from this node's time")
    return Claim(access_key_id, (day, region, SERVICE, "aws4_request"), signed, signature)


def verify(request: Signed, claim: Claim, secret: str) -> None:
    """Raises SignatureRefused unless `secret` has signed the request."""
    digest = hashlib.sha256(_canonical(request, claim.signed_headers).encode()).hexdigest()
    text = "\n".join((ALGORITHM, request.headers["x-amz-date"], "/".join(claim.scope), digest))
    key = f"AWS4{secret}".encode()
    for part in (*claim.scope, text):
        key = hmac.digest(key, part.encode(), "sha256")
    if not hmac.compare_digest(key.hex(), claim.signature):
        raise SignatureRefused(NO_MATCH)


def _canonical(request: Signed, signed: list[str]) -> str:
    url = urlsplit(request.target)
    pairs = sorted(
        (quote(name, safe="-_.~"), quote(value, safe="-_.~")) for name, value in parse_qsl(url.query, True)
    )
    return "\n".join(
        (
            request.method,
            quote(unquote(url.path), safe="/-_.~") or "/",
            "&".join(f"{name}={value}" for name, value in pairs),
            *(f"{name}:{' '.join(request.headers.get(name, '').split())}" for name in signed),
            "",
            ";".join(signed),
            hashlib.sha256(request.body).hexdigest(),
        )
    )


def _seconds(sent: str) -> float:
    try:
        return datetime.strptime(sent, "%Y%m%dT%H%M%SZ").replace(tzinfo=UTC).timestamp()
    except ValueError:
        raise SignatureRefused("the header x-amz-date is missing, or not of the form 20260131T235959Z") from None
