"""A platform identity never administers, whatever the rules say."""

import pytest

from qkms.access_patterns import ACTIONS, WORKLOAD_ACTIONS
from qkms_node.access.guard import Guard
from qkms_node.api.call import Call
from qkms_node.api.caller import Caller
from qkms_node.api.operations import Operation
from qkms_node.audit.trail import trail
from qkms_node.config.sections import Rule
from qkms_node.errors import QkmsError

NAME = "spiffe://example.org/billing"
EVERYTHING = Rule(principals=("*",), actions=("*",), keys=("*",))
ADMINISTRATION = (
    "policies",
    "roles",
    "tenants",
    "issuers",
    "tokens",
    "certificates",
    "backup",
    "recovery",
    "seal",
)


@pytest.fixture
def call():
    current = Call(Caller("rpc", NAME, platform="issuers/k8s"), Operation(print, (), False, False), None)
    token = trail.set(current)
    yield current
    trail.reset(token)


def test_workload_actions_exist_and_manage_neither_access_nor_the_cluster():
    assert WORKLOAD_ACTIONS <= ACTIONS
    assert not [action for action in WORKLOAD_ACTIONS if action.startswith(ADMINISTRATION)]
    assert WORKLOAD_ACTIONS.isdisjoint({"cluster.add", "cluster.remove", "root.rotate", "sites.set"})


def test_rules_and_admins_cannot_allow_administration(call):
    guard = Guard([EVERYTHING], (NAME,))
    for action in sorted(ACTIONS - WORKLOAD_ACTIONS | {"future.action", "grants.create"}):
        with pytest.raises(QkmsError, match="is a platform identity of issuers/k8s") as refusal:
            guard.require(NAME, action)
        assert refusal.value.code == "PERMISSION_DENIED"
        assert call.decisions[-1] == (action, "", False, "platform identity")
        assert not guard.allows(NAME, action)


def test_rules_decide_the_other_actions(call):
    for action in WORKLOAD_ACTIONS:
        Guard([EVERYTHING]).require(NAME, action)
    with pytest.raises(QkmsError, match="policy explain"):
        Guard([]).require(NAME, "crypto.encrypt", "cards")


def test_cached_decision_of_a_namesake_does_not_help(call):
    guard = Guard([EVERYTHING])
    call.platform = ""
    guard.require(NAME, "policies.create")
    call.platform = "issuers/k8s"
    with pytest.raises(QkmsError, match="platform identity"):
        guard.require(NAME, "policies.create")
