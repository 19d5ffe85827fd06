"""Tells whether the installed libraries can use ML-DSA certificates. The SDK also allows releases that cannot."""

import re
from importlib import import_module

from qkms.fs.installation import format_install_command

_FIRST_RELEASES = {"grpcio": ("grpc", "1.86.1"), "cryptography": ("cryptography", "49")}
"""By package: its module, and the release that is needed. Older ones report a closed socket, or a TypeError."""


def explain_outdated(*packages: str) -> str:
    """Says what to install; empty if nothing is needed. Without `packages`, it checks all that a client needs."""
    found = []
    needed = []
    for package in packages or _FIRST_RELEASES:
        module, first = _FIRST_RELEASES[package]
        installed = import_module(module).__version__
        if _parse(installed) < _parse(first):
            found.append(f"{package} {installed}")
            needed.append(f"{package}>={first}")
    if not found:
        return ""
    # Each release of pyOpenSSL has an upper bound on cryptography.
    command = format_install_command("-U", *needed, "pyopenssl<27")
    return f"{' and '.join(found)} cannot use ML-DSA certificates: {command}"


def _parse(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", version)]
