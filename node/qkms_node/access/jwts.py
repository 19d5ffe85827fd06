"""Reads and verifies the JSON Web Tokens of logins.

PyJWT decodes a token and checks its signature. Keys come only from the issuer: the header chooses among them, and
what it says about other keys (`jku`, `jwk`, `x5u`, `x5c`) is ignored. No message contains the token, or tells what
an issuer expects.
"""

import hashlib
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

import jwt

from qkms.issuers.jwks import ALGORITHMS, Jwk, list_algorithms
from qkms_node.access.claims import Claims
from qkms_node.errors import QkmsError

MAX_BYTES = 16 * 1024
LEEWAY_S = 60
"""How far `nbf` and `iat` may lie in the future, because an issuer's clock may be ahead. `exp` has no leeway."""
MAX_TRIED = 16
"""How many keys of an issuer are tried for one token, if no `kid` tells them apart."""
MAX_TRIED_IN_ALL = 32
"""The same for all issuers that share a `url`. Anybody can cause this work."""
MAX_QUOTED = 200

_ALGORITHMS = tuple(name for names in ALGORITHMS.values() for name in names)
_LAST_S = 253_402_300_799  # the end of the year 9999


class LoginRefused(QkmsError):
    """A login's token is refused. `problem` is one word for programs and the audit log, such as `expired`."""

    def __init__(self, problem: str, message: str) -> None:
        super().__init__("LOGIN_REFUSED", f"the token is refused: {message}", problem=problem)
        self.problem = problem


@dataclass(frozen=True, repr=False)
class Token:
    """A well-formed token that is valid now, but whose signature has not been verified yet.

    Attributes:
        url: The claim `iss`.
        issued_ms: The claim `iat`, or else `nbf`, or else 0. It is never in the future.
    """

    signed: bytes
    signature: bytes
    algorithm: str
    key_id: str | None
    claims: Claims
    url: str
    issued_ms: int

    def digest(self) -> bytes:
        """Returns the SHA-256 of the signed part of the token.

        The signature is left out, because anyone can turn a valid ECDSA signature into another valid one.
        """
        return hashlib.sha256(self.signed).digest()

    def require_audience(self, audience: str) -> None:
        """Raises LoginRefused unless `aud` is, or lists, exactly this audience."""
        given = self.claims.get("aud")
        if audience not in (given if isinstance(given, list) else [given]):
            found = "it has no audience (aud)" if given is None else f"its audience {quote(given)} is not accepted"
            raise LoginRefused("audience", f"{found}; request a token for the audience that the operator has set")


class KeySet:
    """The public keys of an issuer, each bound to its algorithms."""

    def __init__(self, keys: Iterable[Jwk]) -> None:
        self.jwks = list(keys)
        self._keys: dict[str, list[tuple[str | None, Any]]] = {}
        for key in self.jwks:
            public = jwt.PyJWK(key, list_algorithms(key)[0]).key
            for algorithm in list_algorithms(key):
                self._keys.setdefault(algorithm, []).append((key.get("kid"), public))

    def names(self, token: Token) -> bool:
        """Whether one of the keys has the token's `kid`."""
        return token.key_id is not None and any(key.get("kid") == token.key_id for key in self.jwks)

    def select(self, token: Token) -> list[Any]:
        """The public keys to try for the token."""
        keys = self._keys.get(token.algorithm, ())
        wanted = token.key_id
        return [public for key_id, public in keys if wanted is None or key_id in (None, wanted)][:MAX_TRIED]


def find_signers(token: Token, key_sets: Iterable[KeySet]) -> set[KeySet]:
    """The sets with a key that has signed the token. Raises LoginRefused if there are too many keys to try."""
    tried = [(keys, public) for keys in set(key_sets) for public in keys.select(token)]
    if len(tried) > MAX_TRIED_IN_ALL:
        raise LoginRefused(
            "ambiguous", f"more than {MAX_TRIED_IN_ALL} keys could have signed it; name its issuer by its id"
        )
    algorithm = jwt.get_algorithm_by_name(token.algorithm)
    signers = set[KeySet]()
    for keys, public in tried:
        if keys not in signers and algorithm.verify(token.signed, public, token.signature):
            signers.add(keys)
    return signers


def read_token(text: str, now_ms: int) -> Token:
    """Checks everything about a token that needs no issuer. Raises LoginRefused."""
    text = text.strip()
    if len(text) > MAX_BYTES:
        raise LoginRefused("malformed", f"it has {len(text)} characters, the limit is {MAX_BYTES}")
    try:
        decoded = jwt.decode_complete(text, options={"verify_signature": False})
    except jwt.PyJWTError, ValueError, TypeError:
        raise LoginRefused(
            "malformed", "it is not a signed JSON Web Token, or needs an extension; check where you read it from"
        ) from None
    header, claims = decoded["header"], decoded["payload"]
    if "crit" in header:
        raise LoginRefused("malformed", "its header demands extensions (crit); request a token without them")
    algorithm = header.get("alg")
    if not decoded["signature"] or str(algorithm).lower() == "none":
        raise LoginRefused("unsigned", "it is not signed; use a token as its issuer has made it")
    if algorithm not in _ALGORITHMS:
        advice = f"have its issuer sign with one of {', '.join(_ALGORITHMS)}"
        raise LoginRefused("algorithm", f"its algorithm {quote(algorithm)} is not accepted; {advice}")
    if not isinstance(url := claims.get("iss"), str):
        raise LoginRefused("issuer", "it names no issuer (iss); use a token of an OpenID Connect issuer")
    signed = text.rpartition(".")[0].encode()
    return Token(
        signed, decoded["signature"], algorithm, header.get("kid"), claims, url, _check_times(claims, now_ms)
    )


def quote(value: object) -> str:
    """A value of the caller's own token, for a message."""
    if isinstance(value, list):
        value = [each for each in value[:8] if isinstance(each, str)]
    text = ascii(value) if isinstance(value, str | list) else "(not a text)"
    return text if len(text) <= MAX_QUOTED else text[:MAX_QUOTED] + "..."


def _check_times(claims: Claims, now_ms: int) -> int:
    """Returns when the token was issued."""
    end_ms, issued_ms, start_ms = (_read_time(claims, name) for name in ("exp", "iat", "nbf"))
    if end_ms is None:
        raise LoginRefused(
            "expiry", "it never expires (no exp); use one that does, such as a projected service account token"
        )
    if end_ms <= now_ms:
        raise LoginRefused(
            "expired", f"it expired on {_format(end_ms)}, and this node has {_format(now_ms)}; get a new one"
        )
    if (first_ms := max(issued_ms or 0, start_ms or 0)) > now_ms + LEEWAY_S * 1000:
        raise LoginRefused(
            "early",
            f"it is not valid before {_format(first_ms)}, and this node has {_format(now_ms)}; wait, or correct "
            "the clock of the issuer or the node",
        )
    return min(issued_ms or start_ms or 0, now_ms)


def _read_time(claims: Claims, name: str) -> int | None:
    if name not in claims:
        return None
    value = claims[name]
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 <= value <= _LAST_S:
        raise LoginRefused("malformed", f"its claim {name} is not a time in seconds since 1970; check its issuer")
    return int(value * 1000)


def _format(time_ms: int) -> str:
    return f"{datetime.fromtimestamp(time_ms // 1000, UTC):%Y-%m-%d %H:%M:%S} UTC"
