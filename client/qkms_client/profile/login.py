"""The settings and the result of a login, which exchanges a platform's token for a short-lived certificate."""

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import field
from datetime import datetime
from pathlib import Path

from qkms.fs.redaction import is_jwt
from qkms_client.errors import ProfileInvalid
from qkms_client.profile.values import is_address, parse_file, quote
from qkms_client.types.arguments import plain_text
from qkms_client.types.frozen import frozen
from qkms_client.types.tracebacks import hides_locals

MAX_ADDRESSES = 64
_SOURCES = ("token_file", "token_variable", "github_audience", "token")
_NAME = re.compile(r"[A-Za-z0-9._-]{0,255}")


@frozen
class Login:
    """Where a client logs in, and with which token. Give exactly one source of tokens; each login asks it again.

    Raises ProfileInvalid, which names the field.
    """

    addresses: Sequence[str]
    """The enrolment listeners as "host:port"; one may be a load balancer. The client picks at random."""
    token_file: Path | str | None = None
    """A file with the token, such as a projected service account token."""
    token_variable: str = ""
    """The name of an environment variable with the token."""
    github_audience: str = ""
    """The audience for which to ask GitHub Actions for a token."""
    token: Callable[[], str] | None = field(default=None, repr=False)
    """A function that returns the token. It runs in a thread of its own, and may block."""
    issuer: str = ""
    """The id of the issuer; needed only if several accept the token."""
    trust_domain: str = ""
    """Send the token to any node of this trust domain; by default, its certificate must name the address's host.
    Needed for the name of a load balancer."""

    def __post_init__(self) -> None:
        addresses = [self.addresses] if isinstance(self.addresses, str) else self.addresses
        if not isinstance(addresses, list | tuple) or not 0 < len(addresses) <= MAX_ADDRESSES:
            raise ProfileInvalid(f'login.addresses: list 1 to {MAX_ADDRESSES} enrolment listeners as "host:port"')
        for address in addresses:
            if not is_address(address):
                raise ProfileInvalid(f"login.addresses: {quote(address)} is not host:port")
        object.__setattr__(self, "addresses", tuple(map(plain_text, addresses)))
        for name in ("token_variable", "github_audience", "issuer", "trust_domain"):
            object.__setattr__(self, name, plain_text(getattr(self, name)))
        if sum(getattr(self, name) not in (None, "") for name in _SOURCES) != 1:
            raise ProfileInvalid(f"login: give exactly one of {', '.join(_SOURCES[:-1])} or, in code, token")
        if self.token_file is not None:
            object.__setattr__(self, "token_file", parse_file("login.token_file", self.token_file, Path()))
        if self.token is not None and not callable(self.token):
            raise ProfileInvalid("login.token: must be a function that returns the token")
        if not isinstance(self.github_audience, str):
            raise ProfileInvalid(f"login.github_audience: {quote(self.github_audience)} is not a string")
        for name in ("token_variable", "issuer", "trust_domain"):
            if not isinstance(value := getattr(self, name), str) or not _NAME.fullmatch(value) or is_jwt(value):
                raise ProfileInvalid(f"login.{name}: {quote(value)} is not a name")


Login.__init__ = hides_locals(Login.__init__)  # type: ignore[method-assign]


@frozen
class LoginResult:
    """What a client has got for its token."""

    principal: str
    """The name under which the cluster knows the client."""
    issuer_id: str
    """The issuer that accepted the token."""
    expire_time: datetime
    """When the certificate expires. The client logs in again before that."""
    endpoints: Mapping[str, str]
    """The gRPC address of each member that serves keys, by its id."""


def parse_login(table: object, folder: Path) -> Login:
    """Parses the table [login] of a profile in `folder`. Raises ProfileInvalid."""
    known = ("addresses", *_SOURCES[:-1], "issuer", "trust_domain")
    if not isinstance(table, dict):
        raise ProfileInvalid("login: write a table [login] with addresses and token_file")
    for name in table:
        if name not in known:
            raise ProfileInvalid(f"login.{name}: unknown field; the fields are {', '.join(known)}")
    values = {"addresses": (), **table}
    if "token_file" in values:
        values["token_file"] = parse_file("login.token_file", values["token_file"], folder)
    return Login(**values)
