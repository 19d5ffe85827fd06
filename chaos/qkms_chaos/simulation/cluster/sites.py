"""The true topology of a simulated cluster: where its machines are, and which QKD links join the sites. Pure."""

import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Literal

Link = tuple[str, str]
Declared = Literal["all", "sites", "none"]

_MACHINE = re.compile(r"(\+?)(\d+)(!?)")


@dataclass(frozen=True)
class Sites:
    """`site_of`: the site of every machine. `spares`: the last of them, which may join later."""

    site_of: Mapping[str, str]
    links: tuple[Link, ...] = ()
    witnesses: tuple[str, ...] = ()
    spares: tuple[str, ...] = ()
    declared: Declared = "all"
    """What the configuration states: sites and links, sites alone, or only the witnesses."""
    preferred: str = ""
    kme_per_link: bool = False
    """Each link has KMEs of its own, as from different vendors. Otherwise a site has one for all its links."""
    relaying: bool = False
    """KMEs relay keys, and also give keys to two nodes of their own site."""

    def __post_init__(self) -> None:
        if unknown := {site for link in self.links for site in link} - set(self.names):
            raise ValueError(f"links need machines that are no witnesses in {', '.join(sorted(unknown))}")
        if self.preferred and self.declared == "none":
            raise ValueError("a preferred site must be declared")
        if self.kme_per_link and self.relaying:
            raise ValueError("KMEs of different links cannot relay")

    @classmethod
    def parse(cls, sites: str, links: str = "", **fields: Any) -> Sites:
        """Reads `"a:1,2 b:3,+5 w:4!"`, where 4 is a witness and 5 a spare, and links such as `"a-b b-c"`."""
        site_of = {}
        witnesses = []
        spares = []
        for site, _, machines in (part.partition(":") for part in sites.split()):
            for machine in machines.split(","):
                if not (match := _MACHINE.fullmatch(machine)):
                    raise ValueError(f"site {site}: {machine!r} is not like 1, 2! or +3")
                name = f"node-{match[2]}"
                site_of[name] = site
                spares += [name] if match[1] else []
                witnesses += [name] if match[3] else []
        names = name_machines(len(site_of))
        if set(names) != set(site_of) or set(spares) != set(names[len(names) - len(spares) :]):
            raise ValueError("number the machines from 1 without gaps, and the spares last")
        pairs = tuple((one, other) for one, _, other in (link.partition("-") for link in links.split()))
        return cls({name: site_of[name] for name in names}, pairs, tuple(witnesses), tuple(spares), **fields)

    @property
    def names(self) -> list[str]:
        """The sites with a machine that is no witness."""
        return self.list_sites(self.site_of)

    def list_sites(self, machines: Iterable[str]) -> list[str]:
        """The sites of those of `machines` that are no witnesses."""
        return list(dict.fromkeys(self.site_of[name] for name in machines if name not in self.witnesses))

    def list_machines(self, site: str) -> list[str]:
        """All machines in a site."""
        return [name for name, own in self.site_of.items() if own == site]

    def list_holders(self, site: str) -> list[str]:
        """The machines in a site that are no witnesses."""
        return [name for name in self.list_machines(site) if name not in self.witnesses]

    def list_neighbours(self, site: str) -> list[str]:
        """The sites at the other ends of a site's links."""
        return [link[link[0] == site] for link in self.links if site in link]

    def list_links(self, machines: Iterable[str]) -> list[Link]:
        """The links with one of `machines` at each end."""
        present = set(self.list_sites(machines))
        return [link for link in self.links if present >= set(link)]

    def connects(self, voters: Collection[str], learners: Iterable[str] = ()) -> bool:
        """Whether links join the sites of all voters, and lead from one of them to each learner's."""
        needed = self.list_sites(voters)
        reached = needed[:1]
        for site in reached:
            reached += [other for other in self.list_neighbours(site) if other in needed and other not in reached]
        near = {*reached, *(other for site in reached for other in self.list_neighbours(site))}
        return 0 < len(reached) == len(needed) and near >= set(self.list_sites(learners))

    def share_site(self, one: str, other: str) -> bool:
        """Whether two machines are in the same site."""
        return self.site_of[one] == self.site_of[other]

    def describe(self) -> str:
        """Returns the notation of `parse`, and the other fields."""

        def spell(name: str) -> str:
            return f"{'+' * (name in self.spares)}{name.removeprefix('node-')}{'!' * (name in self.witnesses)}"

        sites = dict.fromkeys(self.site_of.values())
        parts = [
            *(f"{site}:{','.join(map(spell, self.list_machines(site)))}" for site in sites),
            *("-".join(link) for link in self.links),
            f"declared={self.declared}",
            self.preferred and f"preferred={self.preferred}",
            "kme_per_link" * self.kme_per_link,
            "relaying" * self.relaying,
        ]
        return " ".join(filter(None, parts))


def name_machines(count: int) -> tuple[str, ...]:
    """Returns node-1, node-2 and so on."""
    return tuple(f"node-{number}" for number in range(1, count + 1))
