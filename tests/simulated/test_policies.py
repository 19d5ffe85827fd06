"""A policy that is set at one node applies on all."""

import pytest

from qkms.pki.development import Identity
from qkms_client import AuditChain, Rule, errors, linearizable
from simulations.directed import simulated

pytestmark = [pytest.mark.node, pytest.mark.slow]

PAYMENTS = Identity("service", "payments")


@simulated(policy="pqc_only", round_trip_ms=40)
async def test_a_deny_applies_at_once_to_linearizable_calls_on_every_node_and_is_audited(sim):
    operator = sim.operator
    await operator.create_key("cards")
    await operator.create_policy("use", [Rule(("crypto.encrypt",), ("cards",))])
    await operator.create_policy("stop", [Rule(("crypto.encrypt",), ("cards",), allow=False)])
    await operator.create_role("users", principals=[PAYMENTS.uri], policies=["use"])

    for node in sim.hosts:
        client = sim.connect(PAYMENTS, [node])
        await client.encrypt("cards", b"x", consistency=linearizable())
        role = await operator.create_role("stopped", principals=[PAYMENTS.uri], policies=["stop"])
        with pytest.raises(errors.PermissionDenied):
            await client.encrypt("cards", b"x", consistency=linearizable())
        found = await operator.explain_policy(PAYMENTS.uri, "crypto.encrypt", "cards")
        assert (found.allowed, found.rule) == (False, "roles/stopped/policies/stop/rules/0")
        await operator.delete_role(role)
        await client.encrypt("cards", b"x", consistency=linearizable())

        denied = operator.query_audit(
            AuditChain.CALLS, node=node, method="CryptoService/Encrypt", code="PERMISSION_DENIED"
        )
        assert [record.resource async for record in denied] == ["keys/cards"]
