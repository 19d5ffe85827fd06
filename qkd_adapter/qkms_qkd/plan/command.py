"""`qkms-kme plan`: evaluates a network plan and prints the result."""

import sys

import click

from qkms.cli.exits import FAILED
from qkms.cli.parameters import STREAM, describe_input
from qkms.cli.program import ServerCommand
from qkms_qkd.cli import fail, report, verbatim
from qkms_qkd.kme.config.toml_files import SettingsError, read_bytes
from qkms_qkd.topology import is_topology, parse_topology

_DESCRIPTION = """\
Plan a QKD network before you buy it. FILE is a plan, or a topology file (qkms-kme example); - for stdin. Prints
the key rate that the devices of every link can reach, what field trials measured, the relays that every consumer
of keys depends on, and the effect of each link's failure. For a topology file, also what the cluster survives.

Without a data sheet, a link has a range of rates, from products to records.

Exit status: 0 if every demand is met at the low end, 1 if not, 2 for an invalid file."""

_EXAMPLE = """\
A plan:

  [[sites]]
  id = "berlin"
  at = [0, 0]                    # km east and north, for the drawing;
                                 # optional

  [[links]]
  sites = ["berlin", "leipzig"]
  km = 150.0
  db = 31.5                      # measured loss of the whole link; default:
                                 # 0.2 dB per km
  margin_db = 3.0                # reserve for ageing and splices; this is the
                                 # default
  device = "bb84"                # or "mdi", "twin-field", "repeater", or a
                                 # section [devices.NAME]

  [devices.product]              # a vendor's figures, for links with device =
                                 # "product"
  kind = "data-sheet"
  rates = [{ db = 10, bps = 200000 }, { db = 20, bps = 15000 }]
  max_db = 24

  [cluster]                      # the nodes of qkms
  sites = ["berlin", "leipzig", "munich"]

  [[consumers]]                  # encryptors and others that draw keys from
                                 # KMEs
  name = "line encryptors"
  sites = ["berlin", "munich"]
  keys_per_minute = 1.0

docs/qkd/planning.md has all fields, and the models behind the rates."""


@click.command(
    "plan",
    cls=ServerCommand,
    short_help="Plan a network: key rates, relays, failures.",
    help=_DESCRIPTION,
    epilog=verbatim(_EXAMPLE),
)
@click.argument("file", metavar="FILE")
@click.option("--json", "json_output", is_flag=True, help="Print one JSON object.")
@click.option("--plot", metavar="FILE", help="Draw the network. FILE ends in .png or .svg; - for SVG on stdout.")
def plan_command(file: str, json_output: bool, plot: str | None) -> None:
    """Prints the result."""
    # Imports networkx here, because that takes as long as all other imports together.
    from qkms_qkd.pictures import PlottingUnavailable, choose_format
    from qkms_qkd.plan.drawing import draw
    from qkms_qkd.plan.file import NetworkPlan, parse_plan
    from qkms_qkd.plan.plausibility import find_warnings
    from qkms_qkd.plan.report import as_json, as_text, evaluate_plan
    from qkms_qkd.topology.evaluation import evaluate_topology, find_topology_warnings

    try:
        if plot is not None:
            choose_format(plot)
        text = read_bytes(file)
        read = parse_topology(text) if is_topology(text) else parse_plan(text)
    except ValueError as error:
        fail(error)
    except SettingsError as error:
        fail(f"{describe_input(file)}: {error}")
    if isinstance(read, NetworkPlan):
        warnings = find_warnings(read)
        result = evaluate_plan(read)
    else:
        warnings = find_topology_warnings(read)
        result = evaluate_topology(read)
    for warning in warnings:
        report(f"{describe_input(file)}: warning: {warning}")
    print(as_json(result) if json_output else as_text(result), file=sys.stderr if plot == STREAM else None)
    if plot is not None:
        try:
            draw(result, plot)
        except (PlottingUnavailable, OSError) as error:
            fail(error)
    if not result.works:
        raise click.exceptions.Exit(FAILED)
