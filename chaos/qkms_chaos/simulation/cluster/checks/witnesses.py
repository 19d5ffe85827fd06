"""Checks the invariant `witness-only-votes`: when a marked witness may lead, and what it may add to a log."""

from collections.abc import Mapping
from typing import Any

from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.forgery import FORGED
from qkms_node.ledger.commands import AnyCommand, Outcome, encode_command
from qkms_node.ledger.state import State


class WitnessChecks:
    """Watches the witnesses. Pass every line of the nodes' logs to `read_log`."""

    def __init__(self, cluster: Cluster) -> None:
        self._runtime = cluster.runtime
        self._truth = cluster.truth
        self._witnesses = cluster.plan.topology.witnesses
        self._marked: dict[str, list[str]] = {}  # by node: the witnesses in its newest configuration
        self._trusted: set[str] = set()  # the nodes that trust a witness now
        cluster.truth.listeners.append(self._check_command)

    def read_log(self, node: str, fields: Mapping[str, Any]) -> None:
        """Notes whom a node marks as a witness, and whether it trusts one. Reports events that break the rule."""
        event = fields["event"]
        marked = () if node in self._trusted else self._marked.get(node, ())
        if event == "consensus.members":
            self._marked[node] = fields["witnesses"].split()
            if FORGED in fields["learners"]:
                self._runtime.breach("witness-only-votes", f"{node} has a forged configuration")
        elif event == "consensus.witness_trusted":
            self._trusted.add(node)
            self._runtime.reach("a witness is trusted")
        elif event == "consensus.witness_trust_ended":
            self._trusted.discard(node)
        elif event == "consensus.leading" and node in marked:
            self._runtime.breach("witness-only-votes", f"the witness {node} leads")
        elif event == "consensus.following" and fields["leader"] in marked:
            self._runtime.breach("witness-only-votes", f"{node} follows the witness {fields['leader']}")
        elif event == "consensus.witness_refused" and fields["kind"] == "Forward" and not self._has_forged:
            may_report = fields["peer"] in self._truth.members or not self._truth.members  # until its removal
            if may_report:
                self._runtime.breach("recovers", f"{node} refuses a command of the honest {fields['peer']}")

    @property
    def _has_forged(self) -> bool:
        return bool(self._runtime.reached["a witness forges frames"])

    def _check_command(self, command: AnyCommand, outcome: Outcome, state: State) -> None:
        if self._witnesses and FORGED.encode() in encode_command(command):
            self._runtime.breach("witness-only-votes", f"a forged {type(command).__name__} is committed")
