"""The profile: a TOML file that names the nodes of the cluster and the caller's certificate.

    ca = "ca.pem"                    # the cluster's certificate authority
    certificate = "payments.pem"     # this caller's certificate and its private key
    private_key = "payments.key"
    timeout_s = 15.0                 # of a call, all attempts together
    attempt_timeout_s = 3.0          # of one attempt at one node
    renew = true                     # the client renews certificate and private_key in time; default: false
    proxy = "http://proxy:3128"      # HTTP proxy for connections to the nodes; default: none
    pin_endpoints = true             # use only the endpoints below, in their order; default: false
    members_file = "members.json"    # keeps the learned members; default: this file's name + .members
    site = "west"                    # secrets stay in this site; default: the one site of the endpoints, if any
    leave_site = false               # even if no node there can serve; default: true

    [endpoints]                      # node id = "host:port", the nearest first
    node-1 = "127.0.0.1:9201"

A table [login] may take the place of certificate and private_key; [endpoints] is then optional:

    [login]
    addresses = ["127.0.0.1:9203"]   # the enrolment listeners
    token_file = "token"             # or token_variable, or github_audience

Paths are PEM files, relative to the profile. If the profile is a symbolic link, a file that is not beside the link
is taken from beside its target. A running client picks up renewed files, and changes of the profile. The PEM text
itself may replace a path. Every error names the field, and none quotes a secret.
"""

import logging
import os
import re
import tomllib
from collections.abc import Mapping
from dataclasses import field, fields, replace
from datetime import datetime
from functools import cache
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes

from qkms.crypto.unreadable import UNREADABLE
from qkms.fs import lookup
from qkms.fs.atomic import Stamp, stamp
from qkms.fs.bounded import read_file
from qkms.fs.pem import PemSource, PemText, is_pem, read_pem
from qkms_client.errors import ProfileInvalid
from qkms_client.profile.login import Login, parse_login
from qkms_client.profile.values import ADDRESS, is_address, is_site, parse_file, parse_path, quote
from qkms_client.profile.variables import (
    LOGIN,
    SITE_VARIABLES,
    check_site_variables,
    list_set_variables,
    name_variable,
    read_variables,
)
from qkms_client.types.arguments import plain_text
from qkms_client.types.frozen import frozen
from qkms_client.types.tracebacks import hides_locals

_QUOTED_PATH = re.compile(
    r'^[^#\n]*?\b(ca|certificate|private_key|token_file)[ \t]*=[ \t]*"([^"\n]*"?)', re.MULTILINE
)
_INTENDED_ESCAPE = re.compile(r'\\([\\"]|u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8})')

log = logging.getLogger(__name__)

VARIABLE = "QKMS_PROFILE"
DEFAULT_PATH = Path("~/.config/qkms/profile.toml")

_PROXY = re.compile(rf"http://{ADDRESS.pattern}")
_NO_PEM = PemText(b"")


@frozen
class _Source:
    """The file of a profile, and what it said."""

    path: Path
    stamp: Stamp
    profile: Profile


@frozen
class Profile:
    """Endpoints as {node id: "host:port"} in order of preference, TLS files, times in seconds.

    `ca`, `certificate` and `private_key` each take a path, or PEM text as str or bytes. With `login`, give only
    `ca`. Raises ProfileInvalid, which names the field.
    """

    endpoints: Mapping[str, str] = field(default_factory=dict)
    """The gRPC address of each node by its id, the preferred one first. Optional with `login`."""
    ca: PemSource = _NO_PEM
    """Certificate of the cluster's CA."""
    certificate: PemSource = _NO_PEM
    """The caller's certificate. A running client picks up a renewed file."""
    private_key: PemSource = _NO_PEM
    """Private key of `certificate`."""
    timeout_s: float = 15.0
    """Timeout of a call, all attempts together; at most 3,600."""
    attempt_timeout_s: float = 3.0
    """Timeout of one attempt at one node; at most 3,600."""
    proxy: str = ""
    """HTTP proxy for connections to the nodes, as http://host:port; empty for none."""
    renew: bool = False
    """Whether the client renews `certificate` and `private_key` before they expire."""
    pin_endpoints: bool = False
    """Whether the client uses only `endpoints`, in their order. Otherwise it learns the members and prefers near
    ones."""
    members_file: Path | None = None
    """Where the client keeps the members for its next start; by default beside the profile's file, if any."""
    login: Login | None = None
    """Gets certificates by logging in with a platform's token, in place of `certificate` and `private_key`."""
    site: str = ""
    """The declared site in which calls that carry a secret stay. By default, the one site of all `endpoints`."""
    leave_site: bool = True
    """Whether such calls go to another site, under TLS alone, while no node of the client's site can serve."""
    _source: _Source | None = field(default=None, repr=False, compare=False, kw_only=True)

    def __post_init__(self) -> None:
        if self.login is not None:
            self._check_login()
        elif not self.endpoints:
            raise ProfileInvalid('endpoints: add at least one node: node id = "host:port"')
        endpoints = {plain_text(node): plain_text(address) for node, address in self.endpoints.items()}
        object.__setattr__(self, "endpoints", endpoints)
        for name in ("proxy", "site"):
            object.__setattr__(self, name, plain_text(getattr(self, name)))
        for node, address in self.endpoints.items():
            if not is_address(address):
                raise ProfileInvalid(f"endpoints.{node}: {quote(address)} is not host:port")
        for name in ("ca",) if self.login else ("ca", "certificate", "private_key"):
            if getattr(self, name) is _NO_PEM:
                raise ProfileInvalid(f"{name}: must be the path of a PEM file, or PEM text")
            source = _parse_pem_source(name, getattr(self, name), Path())
            # The program may change its working directory later.
            object.__setattr__(self, name, source.absolute() if isinstance(source, Path) else source)
        for name in ("timeout_s", "attempt_timeout_s"):
            value = getattr(self, name)
            if isinstance(value, bool) or not isinstance(value, int | float) or not 0 < value <= 3600:
                raise ProfileInvalid(f"{name}: {quote(value)} must be a number of seconds above 0, up to 3600")
        for name in ("renew", "pin_endpoints", "leave_site"):
            if not isinstance(getattr(self, name), bool):
                raise ProfileInvalid(f"{name}: {quote(getattr(self, name))} must be true or false")
        if self.site != "" and not is_site(self.site):
            raise ProfileInvalid(f"site: {quote(self.site)} is not the name of a site; `qkms sites` lists them")
        if not (self.leave_site or self.site or self.endpoints):
            raise ProfileInvalid("leave_site: also name the client's site, or list its nodes")
        if self.members_file is not None:
            object.__setattr__(self, "members_file", parse_file("members_file", self.members_file, Path()))
        if self.renew and PemText in (type(self.certificate), type(self.private_key)):
            raise ProfileInvalid("renew: PEM text cannot be renewed; give certificate and private_key as files")
        if self.proxy and _PROXY.fullmatch(self.proxy) is None:
            raise ProfileInvalid(f"proxy: {quote(self.proxy)} is not http://host:port, without user or password")

    def _check_login(self) -> None:
        if not isinstance(self.login, Login):
            raise ProfileInvalid(f"login: {quote(self.login)} is not a Login")
        for name, unset in (("certificate", _NO_PEM), ("private_key", _NO_PEM), ("renew", False)):
            if getattr(self, name) != unset:
                raise ProfileInvalid(f"{name}: remove it, or the login, which gets certificates by itself")
        for name in ("pin_endpoints", "members_file"):
            if getattr(self, name) and not self.endpoints:
                raise ProfileInvalid(f"{name}: needs endpoints; without them, each login names the members")

    def _read_certificate(self) -> bytes:
        if self.login is not None:
            raise ProfileInvalid(
                "this profile logs in, and has no certificate of its own; `qkms login` and Client.login() show "
                "its principal and expiry"
            )
        return _read("certificate", self.certificate)

    def find_members_file(self) -> Path | None:
        """The file for the learned members; None if there is none."""
        source = self._source if self.endpoints else None
        if self.members_file is not None or source is None or source.profile.endpoints != self.endpoints:
            return self.members_file
        return source.path.with_name(f"{source.path.name}.members")

    @hides_locals
    def read_tls(self) -> tuple[bytes, bytes, bytes]:
        """Reads CA, certificate and private key in PEM. Raises ProfileInvalid."""
        return (
            _read("ca", self.ca),
            self._read_certificate(),
            _read("private_key", self.private_key),
        )

    def read_ca(self) -> bytes:
        """Reads the CA in PEM. Raises ProfileInvalid."""
        return _read("ca", self.ca)

    def tls_stamp(self) -> Stamp:
        """A value that changes with any of the PEM files; a client then reloads them."""
        return stamp(*(each for each in (self.ca, self.certificate, self.private_key) if isinstance(each, Path)))

    def ca_fingerprint(self) -> str:
        """SHA-256 of the cluster's CA (DER) in hexadecimal. Raises ProfileInvalid."""
        try:
            return x509.load_pem_x509_certificate(_read("ca", self.ca)).fingerprint(hashes.SHA256()).hex()
        except UNREADABLE:
            raise ProfileInvalid(f"ca: {self.ca} is not a PEM certificate") from None

    def certificate_expires(self) -> datetime:
        """When the caller's certificate expires (aware, UTC). Raises ProfileInvalid."""
        try:
            return x509.load_pem_x509_certificate(self._read_certificate()).not_valid_after_utc
        except UNREADABLE:
            raise ProfileInvalid(f"certificate: {self.certificate} is not a PEM certificate") from None

    def principal(self) -> str:
        """The caller's principal in the cluster: the SPIFFE URI of the certificate, else its common name.

        Raises ProfileInvalid.
        """
        try:
            certificate = x509.load_pem_x509_certificate(self._read_certificate())
            common = [a.value for a in certificate.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)]
            uris = _uris(certificate)
        except UNREADABLE:
            raise ProfileInvalid(f"certificate: {self.certificate} is not a PEM certificate") from None
        for name in [*(u for u in uris if u.startswith("spiffe://")), *common]:
            return str(name)
        raise ProfileInvalid(f"certificate: {self.certificate} has neither a SPIFFE URI nor a common name")


Profile.__init__ = hides_locals(Profile.__init__)  # type: ignore[method-assign]


@hides_locals
def load_profile(path: str | Path | None = None) -> Profile:
    """Loads the profile from `path`, else $QKMS_PROFILE, else the variables of a login if $QKMS_LOGIN is set,
    else ~/.config/qkms/profile.toml.

    Raises ProfileInvalid, which names file and field, or the variable.
    """
    names = list_set_variables()
    if path is None and os.environ.get(VARIABLE):
        if ignored := [name for name in names if name not in SITE_VARIABLES]:
            _warn_once(f"${VARIABLE} is set, so these variables are ignored: {', '.join(ignored)}")
    elif path is None:
        # A script may have failed to set a variable, and the default is another cluster or any site.
        for name in (VARIABLE, LOGIN, *(SITE_VARIABLES if LOGIN in names else ())):
            if os.environ.get(name) == "":
                raise ProfileInvalid(f"${name} is empty; give the variable a value, or unset it")
        if LOGIN in names:
            try:
                return _parse(read_variables(), Path())
            except ProfileInvalid as error:
                raise ProfileInvalid(name_variable(error.message)) from None
        if ignored := [name for name in names if name not in SITE_VARIABLES]:
            raise ProfileInvalid(
                f"${LOGIN} is not set, but {', '.join(ignored)} would have no effect without it; set ${LOGIN}, "
                f"or name a profile with --profile or ${VARIABLE}"
            )
    profile = _load_file(path)
    check_site_variables(profile.site, profile.leave_site)
    return profile


def _load_file(path: str | Path | None) -> Profile:
    try:
        chosen, source = _choose(path)
    except RuntimeError:
        raise ProfileInvalid(
            f"there is no home directory to look for a profile; set ${VARIABLE} or pass an absolute path"
        ) from None
    version = stamp(chosen)  # before reading, so that no change is missed
    try:
        text = read_file(chosen).decode("utf-8-sig")
    except FileNotFoundError:
        raise ProfileInvalid(
            f"{chosen}: no such file ({source}); name your profile with --profile or ${VARIABLE}"
        ) from None
    except UnicodeDecodeError:
        raise ProfileInvalid(f"{chosen}: is not UTF-8 text; save it as UTF-8") from None
    except OSError as error:
        raise ProfileInvalid(f"{chosen}: cannot be read: {error}") from None
    try:
        _refuse_backslashes(text)
        data = tomllib.loads(text)
        _follow_link(data, chosen)
        profile = _parse(data, chosen.parent)
    except ProfileInvalid as error:
        raise ProfileInvalid(f"{chosen}: {error.message}") from None
    except ValueError as error:  # a number of over 4,300 digits is no TOMLDecodeError
        raise ProfileInvalid(f"{chosen}: not TOML: {error}") from None
    except RecursionError:
        raise ProfileInvalid(f"{chosen}: nested too deeply") from None
    is_file = lookup.is_visible(chosen) and lookup.is_file(chosen)
    if not is_file or str(chosen.parent) in ("/dev", "/dev/fd"):  # a pipe can be read only once
        return profile
    return replace(profile, _source=_Source(chosen.absolute(), version, profile))


def _refuse_backslashes(text: str) -> None:
    """Raises ProfileInvalid for a Windows path in double quotes, which TOML would refuse or silently change."""
    for name, value in _QUOTED_PATH.findall(text):
        if "\\" in _INTENDED_ESCAPE.sub("", value) and "-----" not in value:  # PEM gets its own error
            raise ProfileInvalid(
                f"{name}: in double quotes, a backslash begins an escape sequence; "
                "write the path in single quotes, or with forward slashes"
            )


def _follow_link(data: dict[str, object], profile: Path) -> None:
    """If the profile is a symbolic link, completes the paths of the files that exist only beside its target."""
    target_folder = Path(os.path.realpath(profile)).parent
    places = ((data, "ca"), (data, "certificate"), (data, "private_key"), (data.get("login"), "token_file"))
    for table, name in places:
        if not isinstance(table, dict) or not isinstance(value := table.get(name), str) or not value:
            continue
        is_beside_link = lookup.is_visible(profile.parent / value, follow_symlinks=False)
        if not is_beside_link and lookup.is_visible(target_folder / value):
            table[name] = str(target_folder / value)


def reload_profile(profile: Profile) -> Profile:
    """Returns the profile with the changes of its file; the same object if there are none. Raises ProfileInvalid.

    A field that the program has replaced keeps its value. A file that has been deleted changes nothing, nor does
    one in a folder that the program may no longer enter.
    """
    source = profile._source
    if source is None or stamp(source.path) == source.stamp or not lookup.is_visible(source.path):
        return profile
    new = _load_file(source.path)
    names = (each.name for each in fields(profile) if each.compare)
    return replace(
        new, **{n: getattr(profile, n) for n in names if getattr(profile, n) != getattr(source.profile, n)}
    )


@cache
def _warn_once(message: str) -> None:
    log.warning("%s", message)


def _choose(path: str | Path | None) -> tuple[Path, str]:
    if path is not None:
        return parse_path("profile", str(path), Path()).expanduser(), "given explicitly"
    named = os.environ.get(VARIABLE)
    if named:
        return parse_path(f"${VARIABLE}", named, Path()).expanduser(), f"named by ${VARIABLE}"
    return DEFAULT_PATH.expanduser(), f"the default; set ${VARIABLE} or pass a path"


def _parse(data: dict[str, object], folder: Path) -> Profile:
    files = ("ca", "certificate", "private_key")
    known = (
        "endpoints",
        *files,
        "timeout_s",
        "attempt_timeout_s",
        "proxy",
        "renew",
        "pin_endpoints",
        "members_file",
        "login",
        "site",
        "leave_site",
    )
    for name in data:
        if name not in known:
            raise ProfileInvalid(f"{name}: unknown field; the fields are {', '.join(known)}")
    login = parse_login(data["login"], folder) if "login" in data else None
    endpoints = data.get("endpoints", {} if login else None)
    if not isinstance(endpoints, dict):
        raise ProfileInvalid('endpoints: write a table [endpoints] of node id = "host:port"')
    return Profile(
        endpoints=dict(endpoints),
        ca=_path(data, "ca", folder),
        certificate=_path(data, "certificate", folder) if "certificate" in data or not login else _NO_PEM,
        private_key=_path(data, "private_key", folder) if "private_key" in data or not login else _NO_PEM,
        timeout_s=_seconds(data, "timeout_s", Profile.timeout_s),
        attempt_timeout_s=_seconds(data, "attempt_timeout_s", Profile.attempt_timeout_s),
        proxy=str(data.get("proxy", "")),
        renew=data.get("renew", False),  # type: ignore[arg-type]  # checked by Profile
        pin_endpoints=data.get("pin_endpoints", False),  # type: ignore[arg-type]
        members_file=parse_file("members_file", data["members_file"], folder) if "members_file" in data else None,
        login=login,
        site=data.get("site", ""),  # type: ignore[arg-type]
        leave_site=data.get("leave_site", True),  # type: ignore[arg-type]
    )


def _path(data: dict[str, object], field: str, folder: Path) -> PemSource:
    value = data.get(field)
    if not isinstance(value, str) or not value:
        raise ProfileInvalid(f"{field}: must be the path of a PEM file, or PEM text")
    source = _parse_pem_source(field, value, folder)
    try:
        return folder / source.expanduser() if isinstance(source, Path) else source
    except RuntimeError:
        raise ProfileInvalid(f"{field}: {quote(value)}: no such user") from None


def _parse_pem_source(field: str, value: object, folder: Path) -> PemSource:
    if isinstance(value, PemText):
        return value
    content = value.encode(errors="replace") if isinstance(value, str) else value
    if isinstance(content, bytes) and is_pem(content):
        # Environment variables often hold PEM with escaped line breaks.
        return PemText(re.sub(rb"(\\r)?\\n", b"\n", content))
    if not isinstance(value, str | Path):
        raise ProfileInvalid(f"{field}: {quote(value)} is not a path")
    return parse_path(field, str(value), folder)


def _seconds(data: dict[str, object], field: str, default: float) -> float:
    value = data.get(field, default)
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise ProfileInvalid(f"{field}: {quote(value)} is not a number of seconds")
    return value


def _uris(certificate: x509.Certificate) -> list[str]:
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return []
    return names.get_values_for_type(x509.UniformResourceIdentifier)


def _read(field: str, path: PemSource) -> bytes:
    try:
        return read_pem(path)
    except (OSError, ValueError) as error:
        why = error.strerror if isinstance(error, OSError) else "not a valid file name"
        raise ProfileInvalid(f"{field}: {path} cannot be read: {why}") from None
