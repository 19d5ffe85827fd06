"""Checks the general invariants and the scenario's own promise."""

from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from qkms.v1.rpc_table import RPCS
from qkms_chaos.checking.history import Op
from qkms_chaos.checking.invariants import CheckResult, check_history, check_without_watches
from qkms_chaos.faults.nemesis import Happened
from qkms_chaos.scenarios.scenario import Scenario
from qkms_chaos.workload.faulted import FaultedRun
from qkms_chaos.workload.load import MAX_STALENESS
from qkms_client import AuditChain
from qkms_client.errors import QkmsError
from qkms_dev.cluster.world import World

PROMISE = "the scenario's promise"
ONE_STATE = "all nodes reached the same state"


@dataclass(frozen=True)
class Verdict:
    """The result of every invariant of a run, and the measured figures."""

    judgements: list[CheckResult]
    figures: Mapping[str, Any]

    @property
    def breaches(self) -> list[str]:
        """The breaches of all invariants."""
        return [f"{one.name}: {breach}" for one in self.judgements for breach in one.breaches]

    def also(self, more: CheckResult) -> Verdict:
        """The same verdict with one more invariant."""
        return Verdict([*self.judgements, more], self.figures)


def check_run(scenario: Scenario, run: FaultedRun, world: World) -> Verdict:
    """Checks a run whose cluster is still running, and healed."""
    own = scenario.check(run)
    found = [
        CheckResult(PROMISE, own.breaches),
        check_faults_injected(run.happened),
        CheckResult(ONE_STATE, _states(run)),
        check_audit_files(world),
        *check_history(run.ops, MAX_STALENESS.total_seconds()),
    ]
    return Verdict(found, {**_figures(run), **count_changes(world), **own.figures})


def check_history_of_run(
    breaches: Sequence[str],
    happened: Sequence[Happened],
    disagreement: str,
    ops: Sequence[Op],
    max_staleness_s: float,
    world: World,
) -> list[CheckResult]:
    """Checks a run with a load of its own and without watches. `breaches`: those of its promise."""
    return [
        CheckResult(PROMISE, list(breaches)),
        check_faults_injected(happened),
        CheckResult(ONE_STATE, [disagreement] if disagreement else []),
        check_audit_files(world),
        *check_without_watches(ops, max_staleness_s),
    ]


def _states(run: FaultedRun) -> list[str]:
    if run.disagreement:
        return [run.disagreement]
    digests = {status.state_digest for status in run.statuses.values()}
    if len(digests) == 1:
        return []
    return [", ".join(f"{node}: {status.state_digest.hex()[:12]}" for node, status in run.statuses.items())]


def check_faults_injected(happened: Sequence[Happened]) -> CheckResult:
    """Checks that every fault was injected."""
    return CheckResult("the faults were carried out", [f"{f.text}: {f.problem}" for f in happened if f.problem])


def check_audit_files(world: World) -> CheckResult:
    """The result of each node's check of its own audit files."""
    found = []
    for node in world.cluster.nodes:
        try:
            verdicts = world.operator.verify_audit(node)
        except QkmsError as error:
            found.append(f"{node} could not verify its audit files: {error}")
            continue
        found += [f"{node}: {one.chain}: {one.problem}" for one in verdicts if not one.intact]
    return CheckResult("the audit chain is intact on every node", found)


def count_changes(world: World) -> dict[str, int]:
    """Counts the changes of keys that each gRPC listener has acknowledged, in the audit logs that can be read."""
    changes = {name for name, facts in RPCS.items() if facts.writes}
    counts = Counter[str]()
    for node in world.cluster.nodes:
        with suppress(QkmsError):  # `check_audit_files` reports that
            records = world.operator.query_audit(
                AuditChain.CALLS, node=node, method="KeyService/*", code="OK", page_size=1_000
            )
            counts.update(record.listener for record in records if record.method in changes)
    return {"changes at rpc.listen": counts["rpc"], "changes at the crypto port": counts["crypto"]}


def _figures(run: FaultedRun) -> dict[str, object]:
    return {
        "operations": len(run.ops),
        "faults": len(run.happened),
        "answered from memory": sum(op.answer.get("replayed") is True for op in run.ops),
        "one state after healing, s": round(run.agreed - run.healed, 2),
        **outcomes(run.ops),
    }


def outcomes(ops: Sequence[Op]) -> dict[str, int]:
    """The number of operations by kind and outcome."""
    counts = Counter(f"{op.call} {op.outcome}{f' {op.reason}' if op.reason else ''}" for op in ops)
    return dict(sorted(counts.items()))
