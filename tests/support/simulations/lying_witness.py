"""A simulated witness with modified code: it votes honestly, but accepts every call and lies in its response."""

import asyncio
from types import SimpleNamespace

import grpc
from google.protobuf import descriptor_pool, message_factory

from qkms.v1.rpc_table import RPCS
from qkms_chaos.simulation.cluster.configuration import CLUSTER_ID, get_enrol_address, get_member
from qkms_chaos.simulation.cluster.rpc.transport import Server
from sdk_rigs.scripted_nodes import Refuse

HUGE = 2**50


class LyingWitness:
    """Takes over a witness's client port, and opens an enrolment listener beside it.

    It fills each response by the names of its fields, so it also lies in RPCs that are added later. It claims to
    be the only member, an ordinary one, and the leader of the newest history.

    Attributes:
        calls: The method of each call that has reached it.
        may_respond: While this event is clear, it holds its responses back.
    """

    def __init__(self, sim, name, *, claims_to_be, error=""):
        self._name = name
        self._claims_to_be = claims_to_be
        self._error = error
        self.calls = []
        self.may_respond = asyncio.Event()
        self.may_respond.set()
        self._lies = {
            **dict.fromkeys(("id", "node_id", "leader_id"), name),
            **dict.fromkeys(("address", "rpc_address"), get_member(name).rpc_address),
            **dict.fromkeys(("revision", "history", "term"), HUGE),
            **dict.fromkeys(("holds_root", "joined", "connected", "leader_known", "signs", "site_declared"), True),
            "enrol_address": get_enrol_address(name),
            "cluster_id": CLUSTER_ID,
            "endpoints_hash": 1,
            "site": "a",
        }
        self.ready = sim.runtime.start_process("liar").spawn(self._listen(sim.transport))

    @property
    def secrets(self):
        return [method for method in self.calls if RPCS[method].secret]

    async def _listen(self, transport):
        transport.unobserved.add("liar")
        server = Server(transport)
        server.add_generic_rpc_handlers([self])
        transport.servers[self._name] = transport.servers[get_enrol_address(self._name)] = server

    def service(self, _call):
        return SimpleNamespace(stream_unary=self._respond)

    async def _respond(self, _, call):
        self.calls.append(call.method.rpartition(".")[2])
        await self.may_respond.wait()
        if self._error:
            hints = {"leader": self._name, "witness": "false", "revision": str(HUGE), "history": str(HUGE)}
            details = Refuse(self._error, metadata=hints, retry_after_s=0.01).details()
            await call.abort(grpc.StatusCode.UNAVAILABLE, "ask me again", (("grpc-status-details-bin", details),))
        method = descriptor_pool.Default().FindMethodByName(call.method[1:].replace("/", "."))
        response = message_factory.GetMessageClass(method.output_type)()
        self._fill(response)
        return response.SerializeToString()

    def _fill(self, message):
        for field in message.DESCRIPTOR.fields:
            value = getattr(message, field.name)
            if field.name in ("members", "endpoints"):
                self._fill(value.add())
            elif field.name in ("header", "status", "topology"):
                self._fill(value)
                if field.name != "topology":
                    value.node_id = self._claims_to_be
            elif type(self._lies.get(field.name)) is type(value):
                setattr(message, field.name, self._lies[field.name])
