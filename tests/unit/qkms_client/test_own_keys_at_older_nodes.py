"""The SDK sends rules in forms that a node of 0.1.0 cannot take for less than they say."""

import grpc
import pytest
from google.rpc import status_pb2

from qkms.v1 import policy_pb2 as pb
from qkms_client import Rule, errors
from sdk_rigs.scripted_nodes import Refuse, header


class UnknownEffect(Refuse):
    def details(self):
        status = status_pb2.Status.FromString(super().details())
        status.message = "rules[0].effect: is missing or unknown; ALLOW and DENY are there"
        return status.SerializeToString()


async def test_own_keys_are_refused_and_a_deny_with_capitals_still_denies(cluster, sdk):
    def create(request, _):
        if request.rules[0].effect not in (pb.ALLOW, pb.DENY):
            raise UnknownEffect("INVALID_FIELD", grpc.StatusCode.INVALID_ARGUMENT)
        return pb.CreatePolicyResponse(header=header(), policy=pb.Policy(rules=request.rules))

    cluster.on_all("PolicyService/CreatePolicy", pb.CreatePolicyRequest, create)
    with pytest.raises(errors.UpgradeRequired):
        await sdk("create_policy", "p", [Rule(("*",), own_keys=True)])
    policy = await sdk("create_policy", "p", [Rule(("crypto.*",), ("Payments",), allow=False)])
    assert policy.rules[0].keys == ("payments",)
