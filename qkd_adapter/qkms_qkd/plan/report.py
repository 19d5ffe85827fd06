"""The result of a plan as text or JSON. Pure."""

from collections.abc import Iterator, Sequence

import msgspec

from qkms.cli.tables import format_table
from qkms.sites import Analysis, format_analysis
from qkms_qkd.kme.network.route import relays
from qkms_qkd.plan.capacity import (
    Capacity,
    ClusterLayout,
    Cut,
    Distribution,
    Supply,
    capacities,
    cuts,
    demands,
    distribute,
)
from qkms_qkd.plan.devices import DataSheet
from qkms_qkd.plan.field_trials import Comparison, compare_with_trials, scale_to_trials
from qkms_qkd.plan.file import NetworkPlan

HOUR_S = 3600.0
DAY_S = 86_400.0


class Result(msgspec.Struct, frozen=True):
    """Everything that a plan shows."""

    plan: NetworkPlan
    links: list[Capacity]
    distribution: Distribution
    cuts: list[Cut]
    comparisons: list[Comparison]
    works_at_best: bool
    """Whether every demand is met at the high end of each link's range."""
    analysis: Analysis | None = None
    """Of the cluster's layout, if a topology file describes it."""

    @property
    def works(self) -> bool:
        """Whether every demand is met at the low end of each link's range."""
        return all(supply.enough for supply in self.distribution.supplies)


def evaluate_plan(plan: NetworkPlan, layout: ClusterLayout | None = None) -> Result:
    """Computes the key rates, routes and failure effects of a plan."""
    modelled = capacities(plan)
    wanted = demands(plan, layout)
    comparisons = compare_with_trials(plan)
    links = scale_to_trials(plan, modelled, comparisons)
    whole = distribute(links, wanted)
    at_best = all(supply.enough for supply in distribute(modelled, wanted).supplies)
    return Result(plan, links, whole, cuts(links, wanted, whole, plan), comparisons, at_best)


def as_json(result: Result) -> str:
    """One JSON object."""
    spent = result.distribution.spent
    report = {
        "works": result.works,
        "works_at_field_rates": result.works,
        "works_at_best": result.works_at_best,
        "links": [
            {
                "sites": one.link.sites,
                "device": one.link.device,
                "km": one.link.km,
                "loss_db": round(one.loss_db, 2),
                "margin_db": one.link.margin_db,
                "qber": one.qber,
                "low_bps": one.low_bps,
                "secret_bps": one.secret_bps,
                "no_margin_bps": one.no_margin_bps,
                "ideal_bps": one.ideal_bps,
                "needed_bps": spent.get(one.sites, 0.0),
            }
            for one in result.links
        ],
        "demands": [_supply(one) for one in result.distribution.supplies],
        "cuts": [
            {
                "sites": cut.link.sites,
                "lost": [_supply(one) for one in cut.lost],
                "rerouted": [_supply(one) for one in cut.rerouted],
                "stores_last_s": cut.stores_last_s,
                "limited_by_age": cut.is_age_limited,
            }
            for cut in result.cuts
        ],
        "field_trials": [
            {
                "name": one.trial.name,
                "source": one.trial.source,
                "km": one.trial.km,
                "loss_db": round(one.trial.loss_db, 2),
                "loss_assumed": one.trial.db is None,
                "measured_bps": one.trial.secret_bps,
                "device": one.device,
                "model_bps": one.model_bps,
                "ideal_bps": one.ideal_bps,
            }
            for one in result.comparisons
        ],
        "cluster": result.analysis,
    }
    return msgspec.json.format(msgspec.json.encode(report), indent=2).decode()


def as_text(result: Result) -> str:
    """Formats the result as text tables."""
    spent = result.distribution.spent
    rows = [("link", "device", "km", "loss", "margin", "QBER", "secret", "needed", "used")]
    for one in result.links:
        needed = spent.get(one.sites, 0.0)
        rows.append(
            (
                " - ".join(one.link.sites),
                one.link.device + (f" x{one.link.repeaters}" if one.link.repeaters else ""),
                f"{one.link.km:g}",
                f"{one.loss_db:.1f} dB",
                f"{one.link.margin_db:g} dB",
                f"{one.qber:.1%}" if one.qber is not None else "-",
                format_range(one),
                _rate(needed),
                f"{needed / one.low_bps:.1%}" if one.low_bps else "no key",
            )
        )
    needs = [("who needs keys", "between", "needs", "gets them")]
    needs += [
        (one.demand.purpose, " - ".join(one.demand.sites), _rate(one.demand.bps), _describe_route(one))
        for one in result.distribution.supplies
    ]
    failures = [("if this link fails", "its stored keys last", "then")]
    for cut in result.cuts:
        lasts = _time(cut.stores_last_s) + " (max_stock_age_ms)" * cut.is_age_limited
        failures.append((" - ".join(cut.link.sites), lasts, _consequence(cut)))
    trials: list[tuple[str, ...]] = [
        ("field trial", "km", "loss", "measured", "device", "would yield", "ratio", "source")
    ]
    trials += [_format_comparison(one) for one in result.comparisons]
    tables: list[Sequence[tuple[str, ...]]] = (
        [rows, trials, needs, failures] if result.comparisons else [rows, needs, failures]
    )
    cluster = [format_analysis(result.analysis)] if result.analysis else []
    return "\n\n".join(
        (*map(format_table, tables), *cluster, "\n".join((*_list_caveats(result), _verdict(result))))
    )


def format_range(link: Capacity) -> str:
    """A link's key rate, from the low end to the high one."""
    return " to ".join(dict.fromkeys((_rate(link.low_bps), _rate(link.secret_bps))))


def _format_comparison(one: Comparison) -> tuple[str, ...]:
    trial = one.trial
    ratio = one.model_bps / trial.secret_bps
    return (
        trial.name,
        f"{trial.km:g}",
        f"{trial.loss_db:.1f} dB" + (" (assumed)" if trial.db is None else ""),
        _rate(trial.secret_bps),
        one.device,
        _rate(one.model_bps),
        f"{ratio:,.0f}" if ratio >= 10 else f"{ratio:.2g}",
        trial.source,
    )


def _list_caveats(result: Result) -> Iterator[str]:
    for one in result.links:
        if one.no_margin_bps and not one.secret_bps:
            yield (
                f"{' - '.join(one.link.sites)} yields {_rate(one.no_margin_bps)} at {one.loss_db:.1f} dB, "
                f"but no key with its margin of {one.link.margin_db:g} dB."
            )
    stranded = any(one.demand.over is not None and not one.route for one in result.distribution.supplies)
    if stranded and result.analysis is None:
        yield (
            "The cluster's root passes only through sites with nodes. Nodes refuse keys that other sites relay, "
            "unless you set cluster.allow_relays = true here, and qkd.allow_relays at the nodes."
        )
    used = dict.fromkeys(one.link.device for one in result.links)
    if models := [name for name in used if not isinstance(result.plan.device(name), DataSheet)]:
        yield (
            f"The rates of {', '.join(models)} come from models, and products may yield far less: "
            'enter your vendor\'s rates with kind = "data-sheet".'
        )
    if any(one.field_share < 1 for one in result.links):
        yield (
            "A range runs from the slowest field trial, scaled to the link, to the model, which records reach. "
            "The plan is judged by its low end."
        )
    if result.works_at_best and not result.works:
        yield "Every demand would be met at the high end: ask your vendor for a data sheet."


def _supply(one: Supply) -> dict[str, object]:
    demand = one.demand
    return {
        "purpose": demand.purpose,
        "sites": demand.sites,
        "needed_bps": demand.bps,
        "relays": one.relays,
        "reachable": bool(one.route),
        "enough": one.enough,
    }


def _describe_route(one: Supply) -> str:
    if not one.route:
        return "NO ROUTE"
    stops = [site if site in one.relays else f"the nodes in {site}" for site in relays(one.route)]
    through = f"through {', '.join(stops)}" if stops else "directly"
    return through if one.enough else f"NOT ENOUGH, {through}"


def _consequence(cut: Cut) -> str:
    effects = [
        f"{one.demand.purpose} {' - '.join(one.demand.sites)}: {_describe_route(one)}"
        for one in (*cut.lost, *cut.rerouted)
    ]
    return "; ".join(effects) or "nothing changes"


def _verdict(result: Result) -> str:
    if not result.works:
        return "Some demands are not met: see NOT ENOUGH and NO ROUTE above."
    single = [" - ".join(cut.link.sites) for cut in result.cuts if cut.lost]
    if single:
        return f"Every demand is met. There is no replacement for: {', '.join(single)}."
    return "Every demand is met, also without any single link."


def _rate(bps: float) -> str:
    for unit, size in (("Mbit/s", 1e6), ("kbit/s", 1e3), ("bit/s", 1.0)):
        if bps >= size:
            return f"{bps / size:.3g} {unit}"
    return f"{bps * DAY_S:.3g} bit/day" if bps else "0"


def _time(seconds: float | None) -> str:
    if seconds is None:
        return "unused"
    for unit, size in (("days", DAY_S), ("hours", HOUR_S), ("minutes", 60.0)):
        if seconds >= size:
            return f"{seconds / size:.3g} {unit}"
    return f"{seconds:.3g} s"
