"""Reads the cluster's own records at the end of a run: audit, members, and the steps of root epochs."""

import time
from collections.abc import Sequence
from dataclasses import dataclass

from qkms_chaos.checking.history import Op, Outcome, Recorder
from qkms_client import AuditChain, Client
from qkms_client.errors import QkmsError
from qkms_dev.cluster.waits import NotYet, WaitExpired, wait_for
from qkms_dev.cluster.world import World

PAGE = 1000
SETTLED_S = 10.0


def read_records(operator: Client, nodes: Sequence[str], recorder: Recorder) -> None:
    """Reads the records of these nodes. Raises QkmsError."""
    for node in nodes:
        _read_audit(operator, node, recorder)
    _read_members(operator, nodes, recorder)


def _read_audit(operator: Client, node: str, recorder: Recorder) -> None:
    """Records each entry of a node's mutation audit as an operation."""
    for record in operator.query_audit(AuditChain.MUTATIONS, node=node, page_size=PAGE):
        now = time.monotonic()
        answer = {"line": record.line.decode(errors="replace")}
        recorder.add(Op(f"audit@{node}", "audited", "", now, now, Outcome.OK, {}, dict(answer), "", node))


def _read_members(operator: Client, nodes: Sequence[str], recorder: Recorder) -> None:
    """Records the members reported by each node, once the nodes agree or time is up."""

    def read_all() -> dict[str, dict[str, str]]:
        return {node: _members(operator, node) for node in nodes}

    def agree() -> dict[str, dict[str, str]]:
        found = read_all()
        if len({str(sorted(members.items())) for members in found.values()}) > 1:
            raise NotYet(str(found))
        return found

    start = time.monotonic()
    try:
        found = wait_for("the nodes to agree on the members", agree, SETTLED_S)
    except WaitExpired:
        found = read_all()
    for node, members in found.items():
        recorder.add(
            Op(f"end@{node}", "members", "", start, time.monotonic(), Outcome.OK, {}, dict(members), "", node)
        )


def _members(operator: Client, node: str) -> dict[str, str]:
    try:
        status = operator.status(node)
        members = status.members if status.witness else operator.list_members(node)
        return {m.id: f"{m.role.name} acts {m.acting_role.name}" for m in members}
    except QkmsError as error:
        return {node: f"UNKNOWN acts {error.reason}"}


ACTIVATED = "activate_root"
ABORTED = "abort_root"
REJECTED = "reject_share"
REPLACED = "replace_share"
STAGED = "stage_root"
FELL_BACK = "qkd_fell_back"
RESUMED = "qkd_resumed"


@dataclass(frozen=True)
class RootStep:
    """One step of an epoch; `what` is one of the names above, or another command of the root."""

    at: float
    what: str
    epoch: int


def find_unsettled_epochs(steps: Sequence[RootStep]) -> set[int]:
    """The epochs that are staged, and neither activated nor aborted."""
    ended = {step.epoch for step in steps if step.what in (ACTIVATED, ABORTED)}
    return {step.epoch for step in steps if step.what == STAGED} - ended


def root_steps(world: World) -> list[RootStep]:
    """All steps of all root epochs, from the mutation audit, in the order of the ledger. Raises QkmsError.

    Converts the leader's timestamps, which come from this machine's clock, to monotonic times. The audit does not
    say which node confirmed or rejected a root envelope.
    """
    ahead_s = time.time() - time.monotonic()
    records = world.operator.query_audit(AuditChain.MUTATIONS, resource="rootEpochs/*")
    return [
        RootStep(record.time.timestamp() - ahead_s, record.method, int(record.resource.partition("/")[2]))
        for record in records
        if record.time is not None
    ]
