"""A session that has ended no longer keeps its root epoch."""

from uuid import uuid4

import pytest
from msgspec.structs import replace

from qkms.pki.development import Identity
from qkms_client import PendingSession
from qkms_client.errors import SessionStateConflict
from qkms_client.flows.sessions.relayed import answer_message, offer_message
from qkms_node.config.sections import AccessSection, Rule
from simulations.directed import simulated
from simulations.single_attempts import call_node

pytestmark = pytest.mark.node

INITIATOR, RESPONDER = Identity("service", "payments"), Identity("service", "ledger")
OPEN = AccessSection(rules=(Rule(principals=("*",), actions=("*",), keys=("*",)),))


@simulated(nodes=1, policy="pqc_only", configure=lambda config: replace(config, access=OPEN))
async def test_joining_is_refused_for_good_once_the_root_of_the_session_is_destroyed(sim):
    offered = PendingSession()
    name = f"sessions/{offered.session_id}"
    joining = PendingSession(offered.session_id)
    offer = offered.initiator().offer
    join = {"request_id": str(uuid4()), "name": name, "answer": answer_message(joining.responder(offer).answer)}
    await call_node(
        "node-1",
        "SessionService/OpenSession",
        INITIATOR,
        request_id=str(uuid4()),
        session_id=offered.session_id,
        responder=RESPONDER.uri,
        suite="MLKEM768_X25519_SHA256",
        offer=offer_message(offer),
    )
    await call_node("node-1", "SessionService/JoinSession", RESPONDER, **join)
    await call_node("node-1", "SessionService/CloseSession", INITIATOR, request_id=str(uuid4()), name=name)
    await sim.operator.rotate_root()
    assert await sim.wait_until(lambda: [root.epoch for root in sim.truth.roots_in_use] == [2])
    for request_id in (join["request_id"], str(uuid4())):
        with pytest.raises(SessionStateConflict, match="root epoch 1 is destroyed"):
            await call_node("node-1", "SessionService/JoinSession", RESPONDER, **join | {"request_id": request_id})
