"""Pictures as PNG or SVG, drawn by matplotlib, which only the extra `plot` installs."""

import sys
from pathlib import Path
from typing import TYPE_CHECKING

from qkms.cli.parameters import STREAM
from qkms.fs.installation import advise_extra

if TYPE_CHECKING:
    from matplotlib.figure import Figure

FORMATS = (".png", ".svg")
DPI = 150


class PlottingUnavailable(Exception):
    """matplotlib is not installed."""

    code = "PLOTTING_UNAVAILABLE"


def new_figure(width: float, height: float) -> Figure:
    """An empty figure of this size in inches. Raises PlottingUnavailable."""
    try:
        from matplotlib.figure import Figure
    except ImportError:
        raise PlottingUnavailable(
            f"a plot needs matplotlib [{PlottingUnavailable.code}]; {advise_extra('plot')}"
        ) from None
    return Figure(figsize=(width, height), dpi=DPI, layout="constrained")


def choose_format(name: str) -> str:
    """Returns the format that the name ends in, or svg for "-", which is stdout. Raises ValueError."""
    suffix = ".svg" if name == STREAM else Path(name).suffix.lower()
    if suffix not in FORMATS:
        raise ValueError(f"{name}: the name of a plot must end in {' or '.join(FORMATS)}")
    return suffix.removeprefix(".")


def save(figure: Figure, name: str) -> None:
    """Writes the figure to a file or stdout. Equal figures give equal files. Raises OSError."""
    from matplotlib import rc_context

    kind = choose_format(name)
    target = sys.stdout.buffer if name == STREAM else name
    with rc_context({"svg.hashsalt": "qkms"}):
        figure.savefig(target, format=kind, metadata={"Date": None} if kind == "svg" else {})
