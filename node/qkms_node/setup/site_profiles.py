"""The operator's profile for each site, whose secrets never leave that site. Pure."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any


@dataclass(frozen=True)
class SiteProfile:
    """The operator's profile for one site.

    Attributes:
        name: The name of the site or, if the site is not declared, of its KME.
        nodes: The site's nodes, without witnesses.
    """

    name: str
    nodes: Sequence[str]
    is_declared: bool

    @property
    def file_name(self) -> str:
        """Its name in the operator's folder."""
        return f"profile-{self.name}.toml"

    def narrow(self, profile: Mapping[str, Any]) -> dict[str, Any]:
        """Returns the fields of this site's profile, given those of the profile for all nodes."""
        site = {"site": self.name} if self.is_declared else {}
        endpoints = {node: profile["endpoints"][node] for node in self.nodes}
        return {**profile, **site, "leave_site": False, "endpoints": endpoints}


def explain_site_profiles(folder: Path, profiles: Sequence[SiteProfile]) -> Iterator[str]:
    """Yields the lines that say what the profiles in `folder` are for, and what they cost."""
    if not profiles:
        return
    yield ""
    yield "With profile.toml, plaintexts and data keys may cross between sites, under TLS alone."
    yield f"These profiles in {folder} keep them in one site, as do those that you issue with them:"
    for profile in profiles:
        nodes = " and ".join(profile.nodes)
        state = "is down, sealed or restarting" if len(profile.nodes) == 1 else "are down or sealed together"
        yield f"  {profile.file_name}: its clients get no keys while {nodes} {state}"
    yield "Without leave_site, they would fail over instead. See docs/operate/clients-in-sites.md."
