"""`qkms-kme simulate`: runs a simulation and prints its report. numpy is loaded only when it is called."""

import secrets
import sys
from typing import TYPE_CHECKING, Any

import click

from qkms.cli.escaping import bypass_escaping
from qkms.cli.parameters import STREAM, Name
from qkms.cli.program import ServerCommand
from qkms_qkd.cli import fail

if TYPE_CHECKING:
    from qkms_qkd.bb84.physics.attacks import Attack
    from qkms_qkd.bb84.physics.setup import Setup

_DESCRIPTION = """\
Simulate a decoy-state BB84 link pulse by pulse with the parameters of the Gobby, Yuan and Shields experiment.
Alice and Bob distil a key over an authenticated classical channel; the report compares measurements and theory.
The keys of a simulation follow from its seed: never use them.

Exit status: 0 when the run finishes, with or without a key; 2 for an invalid option."""

ATTACKS = ("intercept-resend", "pns", "blinding")


class _PulseCount(click.ParamType[int]):
    """A whole number that may be written with an exponent."""

    name = "count"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        try:
            count = float(value)
        except ValueError:
            self.fail(f"{value!r} is not a number", param, ctx)
        if not 1 <= count <= 1e13 or count != int(count):
            self.fail(f"must be a whole number of pulses from 1 to 1e13, not {value}", param, ctx)
        return int(count)


@click.command(
    "simulate",
    cls=ServerCommand,
    short_help="Simulate a BB84 link pulse by pulse.",
    help=_DESCRIPTION,
    context_settings={"show_default": True},
)
@click.option("--km", default=50.0, metavar="KM", help="Length of the fibre.")
@click.option("--pulses", type=_PulseCount(), default="1e8", metavar="N", help="Pulses to send.")
@click.option("--eve", default=0.0, metavar="P", help="Fraction of pulses under attack.")
@click.option("--attack", "attack_name", type=Name(ATTACKS), default=ATTACKS[0], help="Kind of attack.")
@click.option("--seed", type=int, help="Makes the run repeatable. By default random, and shown in the report.")
@click.option("--signal-share", default=0.4, metavar="P", help="Fraction of signal pulses.")
@click.option("--decoy-share", default=0.4, metavar="P", help="Fraction of decoy pulses.")
@click.option("--key-basis", default=0.6, metavar="P", help="Probability of the key basis.")
@click.option("--dead-time", default=0, metavar="N", help="Pulses that a detector misses after a click.")
@click.option("--json", "json_output", is_flag=True, help="Print the report as one JSON object.")
@click.option(
    "--plot",
    "plot_file",
    metavar="FILE",
    help="Plot QBER and key rate by distance. FILE ends in .png or .svg; - for SVG on stdout.",
)
@click.option("--benchmark", is_flag=True, help="Only measure pulses per second, compared with a plain loop.")
def simulate_command(
    *,
    km: float,
    pulses: int,
    eve: float,
    attack_name: str,
    seed: int | None,
    signal_share: float,
    decoy_share: float,
    key_basis: float,
    dead_time: int,
    json_output: bool,
    plot_file: str | None,
    benchmark: bool,
) -> None:
    """Runs the simulation and prints the report."""
    from qkms_qkd.bb84.physics.attacks import build_attack
    from qkms_qkd.bb84.physics.setup import Setup
    from qkms_qkd.bb84.simulate.plot import plot
    from qkms_qkd.bb84.simulate.report import as_json, as_text
    from qkms_qkd.bb84.simulate.run import simulate
    from qkms_qkd.pictures import PlottingUnavailable, choose_format

    seed = seed if seed is not None else secrets.randbits(32)
    try:
        if seed < 0:
            raise ValueError("--seed must be 0 or more")
        setup = Setup(
            length_km=km,
            signal_share=signal_share,
            decoy_share=decoy_share,
            key_basis_share=key_basis,
            dead_time_pulses=dead_time,
        )
        attack = build_attack(attack_name, eve)
        if plot_file is not None:
            choose_format(plot_file)
    except ValueError as error:
        fail(error)
    if benchmark:
        print(_benchmark(setup, attack, pulses, seed))
        return
    progress = _Progress(sys.stderr.isatty())
    run = simulate(setup, attack, pulses, seed, progress.show)
    progress.end()
    print(as_json(run) if json_output else as_text(run), file=sys.stderr if plot_file == STREAM else None)
    if plot_file is not None:
        try:
            plot(run, plot_file)
        except (PlottingUnavailable, OSError) as error:
            fail(error)


class _Progress:
    """Progress on stderr: one updated line on a terminal, otherwise one line per tenth."""

    def __init__(self, terminal: bool) -> None:
        self._terminal = terminal
        self._shown = ""

    def show(self, what: str, done: float) -> None:
        """Shows the current step and how much of it is done."""
        step = f"{what} {done:.0%}" if self._terminal else f"{what} {int(done * 10) * 10}%"
        if step == self._shown:
            return
        self._shown = step
        if self._terminal:
            print(f"\r{step:24}", end="", file=bypass_escaping(sys.stderr), flush=True)
        else:
            print(step, file=sys.stderr, flush=True)

    def end(self) -> None:
        """Clears the line."""
        if self._terminal:
            print(f"\r{'':24}\r", end="", file=bypass_escaping(sys.stderr), flush=True)


def _benchmark(setup: Setup, attack: Attack, pulses: int, seed: int) -> str:
    from qkms_qkd.bb84.simulate.benchmark import NAIVE_PULSES, measure

    speed = measure(setup, attack, pulses, min(pulses, NAIVE_PULSES), seed)
    rows = (
        ("sampler", speed.pulses_per_s, speed.clicks_per_pulse),
        ("plain loop", speed.naive_pulses_per_s, speed.naive_clicks_per_pulse),
    )
    lines = [
        f"{name:12}{rate / 1e6:12.3f} million pulses/s{clicks:12.3e} clicks/pulse" for name, rate, clicks in rows
    ]
    return "\n".join([*lines, f"{'ratio':12}{speed.ratio:12.0f}"])
