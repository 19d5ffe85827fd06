"""Makes the ledger of a node in this process fall behind the cluster's."""

from dataclasses import replace

from qkms_node.ledger import commands


def isolate(node, seconds):
    """Cuts the node off, as if that had happened `seconds` ago."""
    node.replica.cut()
    node.replica._cut_s -= seconds


def lag(node, monkeypatch, command):
    """The node applies `command`, which the cluster has committed, only at its next read barrier."""
    pending = [commands.encode_command(command)]
    status = node.replica.status

    async def barrier(timeout_s):
        while pending:
            await node.replica.propose(pending.pop(), timeout_s)
        return 0

    monkeypatch.setattr(node.replica, "read_barrier", barrier)
    monkeypatch.setattr(node.replica, "status", lambda: replace(status(), staleness_s=20.0 if pending else 0.0))
