"""`qkms-kme plan`: works out a plan. Exit status: 0 if every demand is met, 1 if not, 2 for a wrong file."""

import argparse
import sys

from qkms.cli.arguments import STREAM, describe_input
from qkms_qkd.kme.toml_files import SettingsError

DESCRIPTION = """\
Plans a quantum network before you buy it. Prints for every link the key rate that its devices can reach, for
everybody who needs keys the relays between them, and for every link what its failure would cost."""

EXAMPLE = """\
A plan:

  [[sites]]
  id = "berlin"
  at = [0, 0]                    # km east and north, for the drawing; optional

  [[links]]
  sites = ["berlin", "leipzig"]
  km = 150.0
  db = 31.5                      # measured loss of the whole link; default: 0.2 dB per km
  device = "bb84"                # or "mdi", "twin-field", "repeater", or a section [devices.NAME]

  [cluster]                      # the nodes of qkms
  sites = ["berlin", "leipzig", "munich"]

  [[consumers]]                  # encryptors and others that draw keys from KMEs
  name = "line encryptors"
  sites = ["berlin", "munich"]
  keys_per_minute = 1.0

docs/qkd/planning.md has all fields, and the models behind the rates."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the command's arguments."""
    parser.add_argument("plan", metavar="FILE", help="TOML file of the plan, see below; - for stdin")
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    parser.add_argument(
        "--plot", metavar="FILE", help="draw the network; FILE ends in .png or .svg; - for SVG on stdout"
    )


def plan_command(options: argparse.Namespace) -> int:
    """Prints the result."""
    # Imports networkx here, because that takes as long as all other imports together.
    from qkms_qkd.pictures import PlottingUnavailable, choose_format
    from qkms_qkd.plan.drawing import draw
    from qkms_qkd.plan.file import read_plan
    from qkms_qkd.plan.plausibility import find_warnings
    from qkms_qkd.plan.report import as_json, as_text, result_of

    prefix = f"qkms-kme: {describe_input(options.plan)}"
    try:
        if options.plot is not None:
            choose_format(options.plot)
        plan = read_plan(options.plan)
    except ValueError as error:
        print(f"qkms-kme: {error}", file=sys.stderr)
        return 2
    except SettingsError as error:
        print(f"{prefix}: {error}", file=sys.stderr)
        return 2
    for warning in find_warnings(plan):
        print(f"{prefix}: warning: {warning}", file=sys.stderr)
    result = result_of(plan)
    print(
        as_json(result) if options.json else as_text(result), file=sys.stderr if options.plot == STREAM else None
    )
    if options.plot is not None:
        try:
            draw(result, options.plot)
        except (PlottingUnavailable, OSError) as error:
            print(f"qkms-kme: {error}", file=sys.stderr)
            return 2
    return 0 if result.works else 1
