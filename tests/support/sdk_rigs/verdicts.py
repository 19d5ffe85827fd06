"""Varies the statuses of three nodes, and names the findings of the verdict on them."""

from datetime import timedelta

from qkms_client import NodeFinding
from qkms_client.codec.mapping import record
from qkms_client.types import Link, LinkState
from qkms_client.verdict.credentials import Caller, Certificate
from qkms_client.verdict.findings import CRITICAL, WARNINGS
from qkms_client.verdict.judge import judge
from qkms_node.api.handlers.status import _convert_finding
from sdk_rigs.statuses import NOW, DescribedNode, change, respond

DAY = timedelta(days=1)
OWN_CA = Certificate("CN=example CA", NOW - DAY, NOW + 3_650 * DAY)
CALLER = Caller(cas=(OWN_CA,))


def three(*states):
    return respond(
        [DescribedNode(f"n{i}", "abc"[i - 1], state=state) for i, state in enumerate(states or ["up"] * 3, 1)]
    )


def everywhere(responses, **fields):
    return {node: change(status, **fields) for node, status in responses.items()}


def at(node, responses, **fields):
    return responses | {node: change(responses[node], **fields)}


def names(responses, caller=CALLER, **options):
    found = [finding.name for finding in judge(responses, NOW, caller, **options).findings]
    assert set(found) <= {*CRITICAL, *WARNINGS}
    return found


def describe_link(node, peer, state=LinkState.UP, error=""):
    """Returns a link as `node` reports it."""
    return Link(peer, node, peer, "kme", "far", state, 0.03, None, 100, None, 256, error, NOW, node)


def send(*reports):
    """Returns the findings that a client gets for a node's reports."""
    return tuple(record(NodeFinding, _convert_finding(each)) for each in reports)
