"""`qkms-kme map`: prints a network file as text or JSON: its links, and the routes between all sites."""

from itertools import combinations
from pathlib import Path

import click
import msgspec

from qkms.cli.parameters import describe_input
from qkms.cli.program import ServerCommand
from qkms_qkd.bb84.decoy import GYS, figures
from qkms_qkd.cli import fail, report, verbatim
from qkms_qkd.kme.config.network_file import NetworkFile, SiteLinkSection
from qkms_qkd.kme.config.network_loader import load_network
from qkms_qkd.kme.config.toml_files import SettingsError, read_bytes
from qkms_qkd.kme.network.route import Route, relays
from qkms_qkd.topology import TopologyFile, is_topology, parse_topology
from qkms_qkd.topology.planning import build_plan

_DESCRIPTION = """\
Check a network file (- for stdin). Prints its first error, or else its links with the key rate that their length
allows, and for every two sites the disjoint routes that a key between them can take when all links work.

FILE may also be a topology file (qkms-kme example); the map then shows its KMEs and links."""

_EXAMPLE = """\
A network file (serve it with: qkms-kme serve --network FILE). Paths are
relative to the file:

  data_dir = "var/{site}"          # {site} stands for the site's id, also in
                                   # [tls]
  admins = ["spiffe://qkms.dev/operator/admin"]
  # trust_domain = "qkms.dev"      # of the KMEs; default: that of each KME's
                                   # own certificate

  [tls]
  ca = "pki/ca.pem"
  certificate = "pki/kme/{site}.pem"
  private_key = "pki/kme/{site}.key"

  [relaying]                       # optional; without it, keys use single
                                   # links only
  disjoint_routes = 1

  [[sites]]
  id = "kme-1"
  listen = "127.0.0.1:9301"
  link_listen = "127.0.0.1:9401"
  saes = ["node-1"]
  # ... and the others

  [[links]]
  sites = ["kme-1", "kme-2"]
  length_km = 25.0
  pulse_rate_hz = 1.0e8

  # plan = "plan.toml"             # or with the links of a plan (qkms-kme
                                   # plan --help), at their rates

[keys] and [[quotas]] are as in a KME's own file (qkms-kme serve --help) and
apply to every site."""


class _Link(msgspec.Struct, frozen=True):
    sites: tuple[str, str]
    length_km: float
    skr_bps: float


class _Map(msgspec.Struct, frozen=True):
    """What the command prints.

    `saes` lists the SAEs of each KME. `wanted` is the number of disjoint routes that a relayed key needs.
    """

    saes: dict[str, list[str]]
    links: list[_Link]
    routes: dict[tuple[str, str], list[Route]]
    wanted: int = 1


@click.command(
    "map",
    cls=ServerCommand,
    short_help="Check a network file and show its routes.",
    help=_DESCRIPTION,
    epilog=verbatim(_EXAMPLE),
)
@click.argument("file", metavar="FILE")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def map_command(file: str, as_json: bool) -> None:
    """Prints the map."""
    try:
        shown = _read_map(file)
    except SettingsError as error:
        fail(f"{describe_input(file)}: {error}")
    print(_format_json(shown) if as_json else _format_text(shown))


def _read_map(file: str) -> _Map:
    text = read_bytes(file)
    if is_topology(text):
        return _map_topology(parse_topology(text))
    return _map_network(
        load_network(
            text, Path(file).parent, lambda problem: report(f"{describe_input(file)}: warning: {problem}")
        )
    )


def routes(network: NetworkFile) -> dict[tuple[str, str], list[Route]]:
    """All disjoint routes for every two sites, shortest first. Without [relaying], only direct links count."""
    # Imports networkx here, because that takes as long as all other imports together.
    from qkms_qkd.kme.network.topology import Topology

    topology = Topology(frozenset(link.sites) for link in network.links)
    maximum = len(network.sites)
    longest = network.relaying.max_relays if network.relaying else 0
    return {(a, b): topology.routes(a, b, maximum, longest) for a, b in combinations(network.names(), 2)}


def _rate_bps(link: SiteLinkSection) -> float:
    if link.model == "given":
        return link.secret_bps
    return figures(link.length_km, GYS, 0.0).rate_vacuum_weak * link.pulse_rate_hz


def _map_network(network: NetworkFile) -> _Map:
    return _Map(
        {site.id: site.saes for site in network.sites},
        [_Link(link.sites, link.length_km, _rate_bps(link)) for link in network.links],
        routes(network),
        network.relaying.disjoint_routes if network.relaying else 1,
    )


def _map_topology(topology: TopologyFile) -> _Map:
    """Builds the map of a topology file, which has routes only between the two ends of each declared link.

    No other KMEs share keys: the nodes pass the root on themselves, and KMEs relay only on declared routes.
    """
    from qkms_qkd.plan.capacity import capacities  # imports networkx

    planned = zip(topology.fibres, capacities(build_plan(topology)), strict=True)
    return _Map(
        {kme.id: [node.sae for node in topology.list_holders(kme.site)] for kme in topology.kmes},
        [_Link(link.kmes, one.link.km, one.secret_bps) for link, one in planned],
        {link.kmes: [(link.kmes[0], *link.relays, link.kmes[1])] for link in topology.links},
    )


def _format_json(shown: _Map) -> str:
    document = {
        "sites": shown.saes,
        "links": shown.links,
        "routes": [{"sites": pair, "routes": found} for pair, found in shown.routes.items()],
    }
    return msgspec.json.format(msgspec.json.encode(document), indent=2).decode()


def _format_text(shown: _Map) -> str:
    lines = [f"{kme}: {', '.join(saes) or 'no SAEs'}" for kme, saes in shown.saes.items()]
    lines.append("")
    lines += [
        f"{link.sites[0]} ═══ {link.sites[1]}   {link.length_km:g} km, {link.skr_bps:,.0f} bit/s"
        for link in shown.links
    ]
    lines.append("")
    for (one, other), found in shown.routes.items():
        ways = "; ".join(f"by {' - '.join(relays(route))}" if relays(route) else "direct" for route in found)
        direct = bool(found) and not relays(found[0])
        lines.append(f"{one} to {other}: {ways or 'no route'}{_warning(len(found), shown.wanted, direct)}")
    return "\n".join(lines)


def _warning(found: int, wanted: int, direct: bool) -> str:
    if found >= wanted:
        return ""
    return f"  ({found} of {wanted} disjoint routes: {'a relayed key' if direct else 'every key'} is refused)"
