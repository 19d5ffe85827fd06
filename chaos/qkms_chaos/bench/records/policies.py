"""Measures what a change of access costs a node, in ledgers with a policy and a role for each service."""

import json
import logging
import time
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import asdict, dataclass
from statistics import median
from uuid import uuid4

import click
import structlog
from rich.console import Console
from rich.table import Table

from qkms_chaos.bench.measure.figures import MS
from qkms_chaos.bench.measure.machine import describe
from qkms_node.access.guard import Guard
from qkms_node.access.rule_warnings import RuleWarnings
from qkms_node.access.rules import compile_rules
from qkms_node.ledger import commands as c
from qkms_node.ledger.access.records import RuleRecord
from qkms_node.ledger.access.rules import MAX_POLICIES
from qkms_node.ledger.apply import apply
from qkms_node.ledger.members.cluster_version import SUPPORTED
from qkms_node.ledger.state import State

CHANGES = 200


@dataclass(frozen=True)
class PolicyCosts:
    """Medians over the changes, in milliseconds of CPU time. `all_rules_ms`: compiling every rule, once."""

    services: int
    change_ms: float
    first_decision_ms: float
    cached_decision_ms: float
    warnings_ms: float
    all_rules_ms: float


@click.command("bench-policies")
@click.option(
    "--services",
    type=click.IntRange(1, MAX_POLICIES),
    multiple=True,
    default=(1_000, 20_000, MAX_POLICIES),
    show_default=True,
    help="Number of services in a ledger; repeatable.",
)
@click.option("--json", "as_json", is_flag=True, help="Print the figures as JSON; progress goes to stderr.")
def bench_policies_command(services: tuple[int, ...], as_json: bool) -> None:
    """Measure the cost of changing a policy, with a policy and a role for each service.

    Runs a node's ledger and access decisions in this process, without network or disk. It changes 200 policies
    in turn, and after each change that service calls.

    \b
    example:  qkms-chaos bench-policies --services 100 --services 20000
    """
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.INFO))  # as a node logs
    results = []
    for count in services:
        click.echo(f"measuring {count:,} services", err=True)
        results.append(bench_policies(count))
    if as_json:
        click.echo(json.dumps({"ledgers": list(map(asdict, results)), "machine": describe()}, indent=2))
        return
    headings = "services", "change", "first decision", "cached decision", "warnings", "compiling all"
    table = Table(*headings, title="CPU time in ms")
    for result in results:
        count, *times = asdict(result).values()
        table.add_row(f"{count:,}", *(f"{each:.3f}" for each in times))
    Console().print(table)


def bench_policies(services: int) -> PolicyCosts:
    """Fills a ledger, then changes one policy after another. After each change, its service calls."""
    state = State()
    _commit(state, c.RaiseVersion(SUPPORTED))
    for number in range(services):
        name = f"service-{number}"
        _commit(state, c.CreatePolicy(_request(), name, "", _build_rules(name, "first")))
        _commit(state, c.CreateRole(_request(), name, "", (_principal(name),), (name,)))
    guard = Guard((), (), lambda: nullcontext(state))
    warnings = RuleWarnings((), (), lambda: nullcontext(state))
    while warnings.advance():
        pass

    def change(number: int) -> list[float]:
        name = f"service-{number * 7919 % services}"
        command = c.UpdatePolicy(_request(), name, 0, "", _build_rules(name, f"key-{number}"))

        def call() -> None:
            guard.require(_principal(name), "crypto.encrypt", f"{name}.key-{number}")

        return [_measure(step) for step in (lambda: _commit(state, command), call, call, warnings.collect)]

    change_ms, first_ms, cached_ms, warnings_ms = map(median, zip(*map(change, range(CHANGES)), strict=True))
    all_ms = _measure(lambda: compile_rules((), (), state))
    return PolicyCosts(services, change_ms, first_ms, cached_ms, warnings_ms, all_ms)


def _measure(step: Callable[[], object]) -> float:
    begun = time.thread_time()
    step()
    return (time.thread_time() - begun) * MS


def _commit(state: State, command: c.AnyCommand) -> None:
    if not (outcome := apply(state, command, state.time_ms + 1)).changed:
        raise click.ClickException(f"the ledger refused a command: {outcome.message}")


def _request() -> c.Request:
    return c.Request(str(uuid4()), bytes(32), "operator")


def _principal(name: str) -> str:
    return f"spiffe://bench/service/{name}"


def _build_rules(name: str, key: str) -> tuple[RuleRecord, ...]:
    return (
        RuleRecord(("crypto.encrypt", "crypto.decrypt"), (f"{name}.{key}",)),
        RuleRecord(("keys.get", "keys.list"), (f"{name}.*",)),
    )
