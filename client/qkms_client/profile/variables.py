"""Translates the environment variables of a login into the fields of a profile file."""

import os
import re

from qkms_client.errors import ProfileInvalid

LOGIN = "QKMS_LOGIN"
_VARIABLES = {
    "login.addresses": LOGIN,
    "ca": "QKMS_CA",
    "login.token_file": "QKMS_TOKEN_FILE",
    "login.token_variable": "QKMS_TOKEN",
    "login.github_audience": "QKMS_GITHUB_AUDIENCE",
    "login.issuer": "QKMS_ISSUER",
    "login.trust_domain": "QKMS_TRUST_DOMAIN",
    "endpoints": "QKMS_ENDPOINTS",
    "proxy": "QKMS_PROXY",
    "site": "QKMS_SITE",
    "leave_site": "QKMS_LEAVE_SITE",
}
SITE_VARIABLES = (_VARIABLES["site"], _VARIABLES["leave_site"])
"""Never ignored in silence, because whoever sets them relies on secrets staying in the site."""
_TOKENS = ("QKMS_TOKEN_FILE", "QKMS_TOKEN", "QKMS_GITHUB_AUDIENCE")


def list_set_variables() -> list[str]:
    """The names of the variables that are set and not empty."""
    return [name for name in _VARIABLES.values() if os.environ.get(name)]


def read_variables() -> dict[str, object]:
    """Returns the fields, which do not hold the token. Raises ProfileInvalid."""
    names = list_set_variables()
    if "QKMS_CA" not in names:
        raise ProfileInvalid(f"${LOGIN} needs $QKMS_CA: the path of the cluster's ca.pem, or its text")
    if len(sources := [name for name in _TOKENS if name in names]) != 1:
        found = f", not {' and '.join(f'${name}' for name in sources)}" if sources else ""
        raise ProfileInvalid(f"${LOGIN} needs exactly one of {', '.join(f'${name}' for name in _TOKENS)}{found}")
    login: dict[str, object] = {}
    data: dict[str, object] = {"login": login}
    for field, name in _VARIABLES.items():
        if name in names:
            table, _, key = field.rpartition(".")
            (login if table else data)[key] = name if key == "token_variable" else os.environ[name].strip()
    if "leave_site" in data:
        data["leave_site"] = {"true": True, "false": False}.get(
            str(data["leave_site"]).lower(), data["leave_site"]
        )
    login["addresses"] = _split(os.environ[LOGIN])
    pairs = (each.rpartition("=") for each in _split(os.environ.get("QKMS_ENDPOINTS", "")))
    data["endpoints"] = {node or f"endpoint-{at}": address for at, (node, _, address) in enumerate(pairs, 1)}
    return data


def check_site_variables(site: str, leave_site: bool) -> None:
    """Raises ProfileInvalid if a variable contradicts these fields of a profile file, which would win."""
    for field, value in (("site", site), ("leave_site", str(leave_site))):
        name = _VARIABLES[field]
        if (wanted := os.environ.get(name, "").strip()) and wanted.lower() != value.lower():
            raise ProfileInvalid(
                f"${name} is {wanted!r}, but has no effect beside a profile file; "
                f"set {field} in that file, or unset the variable"
            )


def name_variable(message: str) -> str:
    """Replaces the field at the start of an error message by its variable."""
    field, _, problem = message.partition(": ")
    name = _VARIABLES.get(field) or _VARIABLES.get(field.partition(".")[0])
    return f"${name}: {problem}" if name else message


def _split(text: str) -> list[str]:
    return re.findall(r"[^\s,]+", text)
