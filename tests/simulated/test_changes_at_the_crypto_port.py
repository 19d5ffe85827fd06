"""A change has one effect and a true result at either listener, and a burst of them stays out of rpc.listen."""

import asyncio
from collections import Counter
from functools import partial

import pytest

from qkms_chaos.simulation.cluster.configuration import CRYPTO_PORT, OPERATOR
from qkms_chaos.simulation.cluster.rpc.transport import reset
from qkms_client import AuditChain, CertificateSelector, Rule, errors
from qkms_client.transport.sender import CROWD, MIN_RESPONSES
from sdk_rigs.either_client import list_channels
from simulations.directed import list_followers, simulated
from simulations.either_listener import listener as listener

pytestmark = [pytest.mark.node, pytest.mark.slow]

SHOP = type(OPERATOR)("service", "shop")


@pytest.mark.parametrize("at_leader", [True, False])
@simulated(policy="pqc_only", round_trip_ms=4, sync_ms=0.7)
async def test_a_rotation_that_is_cut_at_any_moment_has_one_effect(sim, listener, at_leader):
    kms = sim.connect(OPERATOR, [sim.leader.name if at_leader else list_followers(sim)[0]])
    await kms.create_key("k")
    moments = []
    attempts = []

    def cut(_, call):
        if call.served.method.endswith("/RotateKey"):
            attempts.append(call)
            if moments:
                sim.runtime.agenda.after(moments.pop(), partial(reset, call))

    sim.transport.disturbers.append(cut)
    ends = set()
    for version in range(1, 41):
        attempts.clear()
        moments.append(1e-6 * 1.35**version)
        rotated = await kms.rotate_key("k", expected_primary_version=version)
        assert rotated.version.version == sim.truth.latest.keys["k"].primary == version + 1
        ends.add((len(attempts), rotated.replayed))
    assert ends == {(2, False), (2, True), (1, False)}, "cuts before the effect, after it, and after the response"


@simulated(nodes=1, policy="pqc_only")
async def test_a_revoked_service_gets_a_definite_refusal_on_its_open_connection(sim, listener):
    await sim.operator.create_policy("keys", [Rule(("keys.*",), keys=("*",))])
    await sim.operator.create_role("shop", principals=[SHOP.uri], policies=["keys"])
    shop = sim.connect(SHOP)
    await shop.create_key("before")
    await sim.operator.revoke_certificates(CertificateSelector(principal=SHOP.uri))
    with pytest.raises(errors.PermissionDenied, match="revoked"):
        await shop.create_key("after")
    assert "after" not in sim.truth.latest.keys
    [record] = [
        each async for each in sim.operator.query_audit(AuditChain.CALLS, method="CreateKey", code="PERM*")
    ]
    assert record.credential.startswith("certificates/")


@simulated(policy="pqc_only")
async def test_a_firewall_that_begins_to_drop_every_crypto_port_costs_a_change_one_attempt(sim):
    kms = sim.connect(OPERATOR)
    await kms.create_key("k")
    for node in (*list_followers(sim), sim.leader.name):
        await sim.operator.transfer_leadership(node)
        await asyncio.sleep(1)
        for _ in range(2 * MIN_RESPONSES):
            await kms.enable_key("k")
    assert len(list_channels(kms, "crypto")) == 3
    dropped = []
    for node in sim.hosts:
        sim.transport.servers[f"{node}:{CRYPTO_PORT}"].accept = lambda call, _: dropped.append(call)
    rotated = await kms.rotate_key("k", expected_primary_version=1, timeout=2)
    assert (rotated.version.version, len(dropped)) == (2, 1)


@pytest.mark.parametrize("plan", [{"crypto_port": True}, {"crypto_port": False}])
@simulated(nodes=1, policy="pqc_only")
async def test_a_burst_asks_once_for_the_port_instead_of_filling_the_shared_queue(sim, plan):
    kms = sim.connect(OPERATOR)
    await kms.create_key("k")
    kms._shared.windows = None  # as after a failover, when the window is already wide
    calls = []
    sim.transport.disturbers.append(lambda _, call: calls.append(call.served))
    for _ in range(2):
        await asyncio.gather(*(kms.disable_key("k") for _ in range(2 * CROWD)))
    sent = Counter(each.method.rpartition("/")[2] for each in calls if not each.is_at_crypto_port)
    assert sent == {"ListEndpoints": 1, "DisableKey": CROWD if plan["crypto_port"] else 4 * CROWD}


@simulated(policy="pqc_only", round_trip_ms=150)
async def test_a_first_burst_of_reads_waits_for_no_port(sim):
    await sim.operator.create_key("k")
    kms = sim.connect(OPERATOR)
    calls = []
    sim.transport.disturbers.append(lambda _, call: calls.append(call.served))
    await asyncio.gather(*(kms.get_key("k") for _ in range(2 * CROWD)))
    assert [each.is_at_crypto_port for each in calls if each.method.endswith("/GetKey")] == [False] * 2 * CROWD


@simulated(policy="pqc_only", round_trip_ms=300, default_timers=True)
async def test_a_distant_clients_first_burst_of_changes_waits_for_no_port(sim):
    await sim.operator.create_key("k")
    calls = []

    async def change():
        kms = sim.connect(OPERATOR, [sim.leader.name])
        sim.transport.disturbers.append(lambda _, call: calls.append(call.served))
        await asyncio.gather(*(kms.disable_key("k") for _ in range(2 * CROWD)))

    await sim.start_client_process("distant", list_followers(sim)[0]).spawn(change())
    first = [each.method.rpartition("/")[2] for each in calls if each.client == "distant"][: 2 * CROWD]
    assert first == ["DisableKey"] * 2 * CROWD
