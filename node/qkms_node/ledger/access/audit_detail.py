"""The `detail` of a mutation's audit record: the arguments that a restore needs to apply the mutation again.

It is part of the hashed record, so its content for a command must never change. Records have it from cluster
version 8 on. It holds no secret and no labels. Each command selects its own, in `FACTS.detail`.
"""

import json
from typing import Any

import msgspec

from qkms_node.ledger import commands as c

MAX_BYTES = 8 * 1024
"""A larger detail is left out: every node keeps the latest records in memory."""


def build_detail(command: c.AnyCommand) -> dict[str, Any] | None:
    """The detail of a command, as JSON values; None if it has none, or one above MAX_BYTES."""
    declared = command.FACTS.detail
    fields = declared(command) if callable(declared) else {name: getattr(command, name) for name in declared}
    if not fields:
        return None
    detail: dict[str, Any] = msgspec.to_builtins(fields)
    return detail if len(json.dumps(detail, separators=(",", ":"))) <= MAX_BYTES else None
