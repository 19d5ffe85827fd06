"""A node that has lost its quorum reports it in bounded time, and never presents old state as new."""

import time
from collections.abc import Callable
from datetime import timedelta
from uuid import uuid4

import grpc
import pytest

from qkms.v1 import common_pb2, crypto_pb2, key_pb2
from qkms.v1.crypto_pb2_grpc import CryptoServiceStub
from qkms.v1.key_pb2_grpc import KeyServiceStub
from qkms_client.types import Role
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from qkms_dev.cluster.world import World
from refusal import NotRefused, refusal_of

pytestmark = pytest.mark.cluster

MAX_STALENESS = timedelta(seconds=6)
REFUSED_WITHIN_S = patient(5.0)
TIMEOUT_S = patient(10.0)


class Survivor:
    """The only running node, called directly."""

    def __init__(self, channel: grpc.Channel, key: str) -> None:
        self.name = f"keys/{key}"
        self._keys = KeyServiceStub(channel)
        self._crypto = CryptoServiceStub(channel)

    def get(self, level: common_pb2.ConsistencyLevel.ValueType) -> key_pb2.GetKeyResponse:
        request = key_pb2.GetKeyRequest(name=self.name, consistency=common_pb2.Consistency(level=level))
        return self._keys.GetKey(request, timeout=TIMEOUT_S)

    def encrypt(self) -> crypto_pb2.EncryptResponse:
        request = crypto_pb2.EncryptRequest(name=self.name, plaintext=b"attack at dawn")
        return self._crypto.Encrypt(request, timeout=TIMEOUT_S)

    def rotate(self) -> key_pb2.RotateKeyResponse:
        request = key_pb2.RotateKeyRequest(request_id=str(uuid4()), name=self.name, expected_primary_version=1)
        return self._keys.RotateKey(request, timeout=TIMEOUT_S)


@pytest.fixture(params=["leader", pytest.param("follower", marks=pytest.mark.slow)])
def cut_off(
    request: pytest.FixtureRequest,
    healthy: World,
    new_key_id: Callable[[], str],
    channel_to: Callable[[str], grpc.Channel],
) -> tuple[Survivor, float]:
    """The node that survives when the other two are killed, and the monotonic time of the killing."""
    key = new_key_id()
    healthy.payments.create_key(key, max_staleness=MAX_STALENESS)
    leader = healthy.observer.wait_leader()
    healthy.observer.wait_agreement()
    alive = leader if request.param == "leader" else healthy.others(leader)[0]
    survivor = Survivor(channel_to(alive), key)
    survivor.encrypt()
    for node in healthy.others(alive):
        healthy.cluster.nodes[node].kill()
    return survivor, time.monotonic()


def test_reads_and_writes_on_the_minority_side(healthy: World, cut_off: tuple[Survivor, float]) -> None:
    survivor, killed = cut_off
    # BOUNDED: served and labelled, but never beyond the bound.
    served, last = 0, killed
    refusal = None
    while refusal is None and (begun := time.monotonic()) < killed + MAX_STALENESS.total_seconds() + TIMEOUT_S:
        try:
            refusal = refusal_of(survivor.encrypt)
        except NotRefused:
            served, last = served + 1, begun
    assert served > 0
    assert last - killed <= MAX_STALENESS.total_seconds()
    assert refusal is not None
    assert refusal.reason == "TOO_STALE"

    # LINEARIZABLE: refused in bounded time.
    begun = time.monotonic()
    refusal = refusal_of(lambda: survivor.get(common_pb2.LINEARIZABLE))
    assert time.monotonic() - begun < REFUSED_WITHIN_S
    assert refusal.reason == "NO_QUORUM"
    assert refusal.retry_after is not None

    # STALE_OK: served, and labelled with its age.
    header = survivor.get(common_pb2.STALE_OK).header
    assert header.consistency == common_pb2.STALE_OK
    assert header.staleness.ToTimedelta() > MAX_STALENESS
    assert not header.leader_known

    # Writes: refused, or reported with an unknown outcome, but never acknowledged.
    assert refusal_of(survivor.rotate).reason in {"NO_QUORUM", "NOT_COMMITTED", "OUTCOME_UNKNOWN"}

    healthy.cluster.start_members([n for n, p in healthy.cluster.nodes.items() if not p.running])
    healthy.observer.wait_leader()
    wait_for("encryption on the survivor", lambda: _encrypts(survivor), 20)


def _encrypts(survivor: Survivor) -> None:
    try:
        error = refusal_of(survivor.encrypt)
    except NotRefused:
        return
    raise NotYet(str(error))


def test_a_linearizable_read_is_refused_in_time_right_after_the_cut(cut_off: tuple[Survivor, float]) -> None:
    survivor, killed = cut_off
    refusal = refusal_of(lambda: survivor.get(common_pb2.LINEARIZABLE))
    assert time.monotonic() - killed < REFUSED_WITHIN_S
    assert refusal.reason == "NO_QUORUM"


def test_bounded_answers_have_their_age(cut_off: tuple[Survivor, float]) -> None:
    survivor, _ = cut_off
    header = survivor.encrypt().header
    assert header.consistency == common_pb2.BOUNDED
    assert timedelta(0) <= header.staleness.ToTimedelta() <= MAX_STALENESS


def test_a_leader_without_a_quorum_steps_down(healthy: World) -> None:
    leader = healthy.observer.wait_leader()
    for node in healthy.others(leader):
        healthy.cluster.nodes[node].pause()

    def probe() -> None:
        status = healthy.observer.status(leader)
        if status is None or status.role is Role.LEADER:
            raise NotYet("it still reports itself as leader")

    wait_for(f"{leader} to step down", probe, 5)
