"""Writes client profiles for the command line."""

from pathlib import Path

import tomli_w

from qkms_client import Profile


def write_profile(profile: Profile, path: Path) -> Path:
    """Writes the profile to a file for the command line."""
    files = {name: str(getattr(profile, name)) for name in ("ca", "certificate", "private_key")}
    times = {name: getattr(profile, name) for name in ("timeout_s", "attempt_timeout_s")}
    path.write_text(tomli_w.dumps({**files, **times, "endpoints": dict(profile.endpoints)}))
    return path
