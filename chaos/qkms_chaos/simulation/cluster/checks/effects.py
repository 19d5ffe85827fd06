"""Checks that an acknowledged change has had the effect that its request asks for.

The effects are written here from the API's comments, without the ledger's commands or rules. Another change may
undo one at once, so it must hold at some revision between the call's arrival and its response.
"""

from collections.abc import Callable
from typing import Any

from google.protobuf import descriptor_pool, message_factory

from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.rpc.call import ServerCall
from qkms_chaos.simulation.cluster.truth import Truth
from qkms_node.ledger.keys.records import KeyRecord

Effect = Callable[[Truth, Any], object]
CHANGE_AT_CRYPTO_PORT = "a change is served at a crypto port"
REPLAY_AT_CRYPTO_PORT = "a change is replayed at a crypto port"
_ENDED = ("DESTROY_SCHEDULED", "DESTROYED")


def _get_key(truth: Truth, name: str) -> KeyRecord | None:
    return truth.latest.keys.get(name.split("/")[1])


def _in_state(*states: str, is_compromised: bool = False) -> Effect:
    def holds(truth: Truth, request: Any) -> bool:
        _, key_id, _, number = request.name.split("/")
        version = truth.latest.versions.get((key_id, int(number)))
        return (
            version is not None and version.state.name in states and bool(version.compromise_ms) >= is_compromised
        )

    return holds


def _is_rotated(truth: Truth, request: Any) -> bool:
    """The new primary version encrypts, and no other does."""
    key = _get_key(truth, request.name)
    if key is None or key.primary <= request.expected_primary_version:
        return False
    active = [at for at, version in truth.latest.versions.items() if version.state.name == "ACTIVE"]
    return [number for key_id, number in active if key_id == key.key_id] == [key.primary]


def _is_added(truth: Truth, request: Any) -> bool:
    member = truth.members.get(request.node_id)
    asked = request.raft_address, request.rpc_address
    return member is not None and (member.raft_address, member.rpc_address) == asked


EFFECTS: dict[str, Effect] = {
    "CreateKey": lambda truth, request: request.key_id in truth.latest.keys,
    "RotateKey": _is_rotated,
    "DisableKey": lambda truth, request: (key := _get_key(truth, request.name)) and key.disabled,
    "EnableKey": lambda truth, request: (key := _get_key(truth, request.name)) and not key.disabled,
    "StageVersion": lambda truth, request: (key := _get_key(truth, request.name)) and key.staged,
    "ActivateVersion": lambda truth, request: (
        (key := _get_key(truth, request.name)) and request.name.endswith(f"/{key.primary}")
    ),
    "AbortVersion": _in_state("DESTROYED"),
    "DisableVersion": _in_state("SUSPENDED"),
    "EnableVersion": _in_state("ACTIVE", "DEACTIVATED"),
    "CompromiseVersion": _in_state("COMPROMISED", "DESTROY_SCHEDULED", is_compromised=True),
    "DestroyVersion": _in_state(*_ENDED),
    "AddMember": _is_added,
    "PromoteMember": lambda truth, request: request.node_id in truth.voters,
    "RemoveMember": lambda truth, request: request.node_id not in truth.members,
}


class Effects:
    """Checks the invariant `has-its-effect`, and counts the methods that are served."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._awaited: dict[ServerCall, Effect] = {}
        self._replaced_epoch = 0, 0
        """The number of lost logs and the epoch, at the last acknowledged RotateRoot."""
        cluster.transport.observers.append(self)
        cluster.truth.listeners.append(lambda *_: self._look())

    def call_began(self, node: str, call: ServerCall) -> None:
        if effect := EFFECTS.get(call.method.rpartition("/")[2]):
            self._awaited[call] = effect
            self._look()

    def call_ended(self, node: str, call: ServerCall) -> None:
        """Does nothing: the response may still be on its way."""

    def responded(self, node: str, call: ServerCall, response: bytes) -> None:
        runtime = self._cluster.runtime
        method = call.method.rpartition(".")[2]
        runtime.reach(describe_served(method))
        if call.is_at_crypto_port and method.startswith("KeyService/") and hasattr(call.request, "request_id"):
            runtime.reach(REPLAY_AT_CRYPTO_PORT if _is_replayed(call, response) else CHANGE_AT_CRYPTO_PORT)
        if method == "ClusterService/RotateRoot" and not _is_replayed(call, response):
            self._replaced_epoch = self._cluster.truth.lost_logs, call.request.expected_epoch
        if self._awaited.pop(call, None) and not _is_replayed(call, response):
            subject = getattr(call.request, "name", "") or getattr(call.request, "node_id", "")
            runtime.breach("has-its-effect", f"{node} has acknowledged {method} {subject} without its effect")

    def check_root(self) -> None:
        """Reports a breach if the last acknowledged RotateRoot has had no effect. The cluster must be at rest."""
        truth = self._cluster.truth
        (lost_logs, epoch) = self._replaced_epoch
        if lost_logs == truth.lost_logs and truth.active_epoch <= epoch:
            self._cluster.runtime.breach("has-its-effect", f"epoch {epoch} is still active after RotateRoot")

    def _look(self) -> None:
        truth = self._cluster.truth
        self._awaited = {call: effect for call, effect in self._awaited.items() if not effect(truth, call.request)}


def describe_served(method: str) -> str:
    """The state that a run reaches when a node serves a method such as "KeyService/GetKey"."""
    return f"{method} is served"


def _is_replayed(call: ServerCall, response: bytes) -> bool:
    method = descriptor_pool.Default().FindMethodByName(call.method.strip("/").replace("/", "."))
    return bool(
        getattr(message_factory.GetMessageClass(method.output_type).FromString(response), "replayed", False)
    )
