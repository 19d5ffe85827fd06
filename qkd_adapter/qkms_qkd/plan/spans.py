"""The links of a plan as links of simulated KMEs."""

from collections.abc import Collection
from pathlib import Path

from qkms_qkd.kme.network.file import SpanSection
from qkms_qkd.kme.paths import Warn
from qkms_qkd.plan.capacity import capacities
from qkms_qkd.plan.file import read_plan
from qkms_qkd.plan.plausibility import find_warnings


def spans_of(path: Path, sites: Collection[str], warn: Warn) -> list[SpanSection]:
    """Every link between two of these sites that yields keys. Raises SettingsError."""
    plan = read_plan(path)
    for warning in find_warnings(plan):
        warn(f"{path}: {warning}")
    return [
        SpanSection(
            sites=one.link.sites,
            length_km=one.link.km,
            pulse_rate_hz=1.0,
            model="given",
            secret_bps=one.secret_bps,
            qber=one.qber or 0.0,
        )
        for one in capacities(plan)
        if one.secret_bps > 0 and set(one.link.sites) <= set(sites)
    ]
