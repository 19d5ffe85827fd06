"""Conditions that a node meets in the same way on every frontend. Each returns what the rows should get."""

import time
from types import SimpleNamespace

from one_node.local_node import BOB
from protocols.frontend_rows import PROCESS, PROTECT
from protocols.frontend_subject import MAX_CALLS
from qkms_client import Rule
from qkms_node.api import pipeline
from qkms_node.audit.chain_files import ChainFiles
from qkms_node.config.sections import DEFAULT_WATCHES


def by_use(protect, process, kind=None):
    """Expects these codes of the operations that use a key version, or one of this kind."""
    return lambda row: {PROTECT: protect, PROCESS: process}.get(row.use) if kind in (None, row.kind) else None


def list_urgent(node):
    return {each.name for each in list_operations(node) if each.urgent}


def list_operations(node):
    return [operation for group in node.api.list_groups() for operation in group.list_operations()]


async def allowed(node, subject):
    return by_use("OK", "OK")


async def concurrency_limit(node, subject):
    limiter = node.api.pipeline.limiter
    limiter.calls.add(BOB.uri, MAX_CALLS * 3 // 4)
    limiter.watches.add(BOB.uri, DEFAULT_WATCHES * 3 // 4)
    # Urgent operations pass the limit. This keeps them from changing anything.
    await node.admin.update_policy("bob", [Rule(("keys.watch",), keys=("*",))])
    urgent = list_urgent(node)
    return lambda row: "RESOURCE_EXHAUSTED" if row.method not in urgent else None


async def expired_credential(node, subject):
    later = SimpleNamespace(**vars(time) | {"time": lambda: time.time() + 1e10})
    node.patch.setattr(pipeline, "time", later)
    return lambda row: "PERMISSION_DENIED" if row.frontend != "xks" else None  # access keys do not expire


async def audit_failure(node, subject):
    def fail(*_):
        raise OSError(28, "No space left on device")

    node.patch.setattr(ChainFiles, "write", fail)
    await node.vault("transit/random")
    return lambda row: "OK" if row.label in ("GetStatus", "ListEndpoints", "scrape") else "AUDIT_UNAVAILABLE"


async def sealed(node, subject):
    node.node.roots().seal()
    return by_use("SEALED", "SEALED")


async def stale(node, subject):
    node.node.replica.cut()
    node.node.replica._cut_s -= 3_600

    def expect(row):
        if row.frontend == "vault token":
            return "TOO_STALE"
        if row.frontend == "kmip":
            return row.use and "TOO_STALE"
        return row.use and ("NO_QUORUM" if row.action in ("keys.export", "crypto.rewrap") else "TOO_STALE")

    return expect
