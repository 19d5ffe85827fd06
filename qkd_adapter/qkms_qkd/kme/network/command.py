"""`qkms-kme map`: prints a network file as text or JSON: its links, and the routes between all sites."""

from itertools import combinations

import click
import msgspec

from qkms.cli.parameters import describe_input
from qkms.cli.program import ServerCommand
from qkms_qkd.bb84.decoy import GYS, figures
from qkms_qkd.cli import fail, report, verbatim
from qkms_qkd.kme.config.network_file import NetworkFile, SiteLinkSection
from qkms_qkd.kme.config.network_loader import read_network
from qkms_qkd.kme.config.toml_files import SettingsError
from qkms_qkd.kme.network.route import Route, relays

_DESCRIPTION = """\
Check a network file (- for stdin). Prints its first error, or else its links with the key rate that their length
allows, and for every two sites the disjoint routes that a key between them can take when all links work."""

_EXAMPLE = """\
A network file (serve it with: qkms-kme serve --network FILE). Paths are relative to the file:

  data_dir = "var/{site}"          # {site} stands for the site's id, also in [tls]
  admins = ["spiffe://qkms.dev/operator/admin"]
  # trust_domain = "qkms.dev"      # of the KMEs; default: that of each KME's own certificate

  [tls]
  ca = "pki/ca.pem"
  certificate = "pki/kme/{site}.pem"
  private_key = "pki/kme/{site}.key"

  [relaying]                       # optional; without it, keys use single links only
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

  # plan = "plan.toml"             # or with the links of a plan (qkms-kme plan --help), at their rates

[keys] and [[quotas]] are as in a KME's own file (qkms-kme serve --help) and apply to every site."""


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
        network = read_network(file, lambda text: report(f"{describe_input(file)}: warning: {text}"))
    except SettingsError as error:
        fail(f"{describe_input(file)}: {error}")
    print(_format_json(network) if as_json else _format_text(network))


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


def _format_json(network: NetworkFile) -> str:
    document = {
        "sites": {site.id: site.saes for site in network.sites},
        "links": [
            {"sites": link.sites, "length_km": link.length_km, "skr_bps": _rate_bps(link)}
            for link in network.links
        ],
        "routes": [{"sites": pair, "routes": found} for pair, found in routes(network).items()],
    }
    return msgspec.json.format(msgspec.json.encode(document), indent=2).decode()


def _format_text(network: NetworkFile) -> str:
    lines = [f"{site.id}: {', '.join(site.saes) or 'no SAEs'}" for site in network.sites]
    lines.append("")
    lines += [
        f"{link.sites[0]} ═══ {link.sites[1]}   {link.length_km:g} km, {_rate_bps(link):,.0f} bit/s"
        for link in network.links
    ]
    lines.append("")
    wanted = network.relaying.disjoint_routes if network.relaying else 1
    for (one, other), found in routes(network).items():
        shown = "; ".join(f"by {' - '.join(relays(route))}" if relays(route) else "direct" for route in found)
        direct = bool(found) and not relays(found[0])
        lines.append(f"{one} to {other}: {shown or 'no route'}{_warning(len(found), wanted, direct)}")
    return "\n".join(lines)


def _warning(found: int, wanted: int, direct: bool) -> str:
    if found >= wanted:
        return ""
    return f"  ({found} of {wanted} disjoint routes: {'a relayed key' if direct else 'every key'} is refused)"
