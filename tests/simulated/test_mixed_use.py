"""One node agrees with a model of the manual, and no operation escapes both that and the cluster simulation."""

import inspect
from typing import get_args, get_type_hints

import pytest

from mixed_use.run import run
from one_node.small_caches import shrink_caches
from qkms_chaos.simulation.cluster.rare_states import SERVED
from qkms_node.api.catalog import Api
from qkms_node.api.operations import Handlers, _Declared

pytestmark = [pytest.mark.node, pytest.mark.slow]

STEPS = 1_200
ELSEWHERE = {
    "needs the files and sockets of real nodes; tests/integration has its runbook": (
        "EnrolHandlers.Enrol",
        "EnrolHandlers.InstallIntermediate",
        "EnrolHandlers.RenewCertificate",
        "EnrolHandlers.RequestIntermediate",
        "CertificateHandlers.RecoverAdministrator",
    ),
    "needs a failure beyond what a seed draws; directed cases have it": ("RecoveryHandlers.OpenRecovery",),
    "needs approvers, which the model lacks; test_approvals.py has it": ("ApprovalHandlers.Approve",),
    "concerns QKD links, which one node lacks, and no key": (
        "LinkHandlers.ListLinks",
        "LinkHandlers.ListLinkAlarms",
        "LinkHandlers.ListLinkSamples",
        "LinkHandlers.ResetLinkBaseline",
    ),
    "only adds up the audit log; test_audited_uses.py and test_usage.py compare it with the calls": tuple(
        f"UsageHandlers.{name}" for name in ("ListUsage", "GetLastUses", "ListBusiest")
    ),
    "only reads what the other steps of a session return": ("SessionHandlers.GetSession",),
    "needs certificates or key pairs that the model lacks; tests of its frontend check it with other libraries": (
        "KmipCryptoHandlers.sign",
        "KmipCryptoHandlers.verify",
        "TransitKeyHandlers.set_chain",
    ),
    "belongs to a listener that the model does not drive": (
        *(f"XksHandlers.{name}" for name in ("encrypt", "decrypt", "health", "metadata")),
        *(f"SaeHandlers.etsi014_{name}" for name in ("draw", "collect", "status")),
        *(f"SaeHandlers.skip_{name}" for name in ("draw", "collect", "capabilities", "entropy")),
        "MetricsHandlers.admit",
    ),
}
"""By reason, the operations that neither the model nor the cluster simulation calls."""


def list_operations():
    """Yields the name of each in the model, and its name as a method of gRPC."""
    for hint in get_type_hints(Api).values():
        if issubclass(group := (*get_args(hint), hint)[0], Handlers):
            for name, _ in inspect.getmembers_static(group, lambda member: isinstance(member, _Declared)):
                yield f"{group.__name__}.{name}", f"{group.SERVICE}/{name}"


def test_every_operation_is_in_the_model_in_the_simulation_or_listed():
    """`make soak` fails if the cluster simulation does not serve one of SERVED."""
    operations = dict(list_operations())
    listed = {name for names in ELSEWHERE.values() for name in names}
    assert listed <= operations.keys()
    assert len(listed) <= len(operations) / 5
    wanted = {name for name, method in operations.items() if method not in SERVED} - listed
    served = run(0, STEPS, wanted)
    assert (wanted - served, listed & served) == (set(), set())


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(2, 302))])
def test_a_node_agrees_with_the_model(seed, monkeypatch):
    if seed % 2:
        shrink_caches(monkeypatch)
    assert len(run(seed, STEPS)) > 70, "the walk hardly reaches the node"
