"""The steps of root epochs during a run, from the audit of mutations, in the order of the ledger.

Times are converted to monotonic ones like all others of a run; the audit has those of the leader's clock, which is
this machine's. The audit does not say which node confirmed or rejected a root envelope.
"""

import time
from dataclasses import dataclass

from qkms_client.types.access import AuditChain
from qkms_dev.cluster.world import World

ACTIVATED, ABORTED, REJECTED, REPLACED = "activate_root", "abort_root", "reject_share", "replace_share"
FELL_BACK, RESUMED = "qkd_fell_back", "qkd_resumed"


@dataclass(frozen=True)
class RootStep:
    """One step of an epoch; `what` is one of the names above, or another command of the root."""

    at: float
    what: str
    epoch: int


def root_steps(world: World) -> list[RootStep]:
    """All steps of all root epochs. Raises QkmsError."""
    ahead_s = time.time() - time.monotonic()
    records = world.operator.query_audit(AuditChain.MUTATIONS, resource="rootEpochs/*")
    return [
        RootStep(record.time.timestamp() - ahead_s, record.method, int(record.resource.partition("/")[2]))
        for record in records
        if record.time is not None
    ]
