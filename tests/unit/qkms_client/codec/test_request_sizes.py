"""What is too large for a node is refused before it is sent, in the node's own words."""

import random

import pytest
from google.protobuf.message import Message

from qkms.crypto.limits import AAD, MAX_CIPHERTEXT_BYTES, MAX_DATA_BYTES
from qkms.v1 import cluster_pb2
from qkms.v1 import crypto_pb2 as pb
from qkms_client import errors as e
from qkms_client.batch import encrypt
from qkms_client.codec.validation import MAX_REQUEST_BYTES, check_size
from qkms_client.flows.recovery.restore import PART_BYTES
from qkms_client.testing import MemoryServer
from qkms_client.transport.calls.call import SharedState, call
from qkms_client.transport.flow import Event, Pause
from qkms_client.transport.members.node import Nodes
from qkms_client.transport.members.routing import Router
from qkms_client.transport.methods import RevisionToken
from qkms_node.frontends import messages

pytestmark = pytest.mark.node

HUGE = bytes(10 * MAX_REQUEST_BYTES)


def test_the_limits_match_the_nodes() -> None:
    assert messages.MAX_MESSAGE_BYTES == MAX_REQUEST_BYTES


@pytest.mark.parametrize(
    ("request_", "field", "limit"),
    [
        (pb.EncryptRequest(plaintext=bytes(MAX_DATA_BYTES + 1)), "plaintext", MAX_DATA_BYTES),
        (pb.EncryptRequest(plaintext=HUGE), "plaintext", MAX_DATA_BYTES),
        (
            pb.EncryptRequest(additional_authenticated_data=HUGE),
            "additional_authenticated_data",
            MAX_DATA_BYTES,
        ),
        (pb.SignRequest(message=HUGE), "message", MAX_DATA_BYTES),
        (pb.MacRequest(data=HUGE), "data", MAX_DATA_BYTES),
        (pb.DecryptRequest(ciphertext=HUGE), "ciphertext", MAX_CIPHERTEXT_BYTES),
        (pb.DecryptRequest(additional_authenticated_data=HUGE), AAD, MAX_REQUEST_BYTES),
    ],
)
def test_nothing_is_sent(request_: Message, field: str, limit: int) -> None:
    shared = SharedState(
        Router(Nodes(dict.fromkeys(["node-1"], "host:1"))),
        RevisionToken(),
        random.Random(1),
        timeout=1,
        attempt_timeout=1,
    )
    flow = call(shared, request_, Message)
    assert next(flow) == Pause(0)
    with pytest.raises((e.PlaintextTooLarge, e.InvalidField)) as refused:
        flow.send(Event(0.0))
    assert [violation.field for violation in refused.value.fields] == [field]
    assert refused.value.message.startswith(f"{field}: is ")
    assert f"the limit is {limit}" in refused.value.message


def test_the_data_limit_does_not_apply_to_parts_of_a_backup() -> None:
    check_size(cluster_pb2.RestoreBackupRequest(data=bytes(PART_BYTES)))


def test_the_largest_request_is_accepted_and_an_oversized_batch_item_fails_alone() -> None:
    with MemoryServer() as kms, kms.client("payments") as client:
        client.create_key("payments")
        sealed = client.encrypt("payments", bytes(MAX_DATA_BYTES), aad=bytes(MAX_DATA_BYTES))
        assert client.decrypt("payments", sealed, aad=bytes(MAX_DATA_BYTES)).plaintext == bytes(MAX_DATA_BYTES)
        small, large = client.batch([encrypt("payments", b"x"), encrypt("payments", HUGE)])
        assert client.decrypt("payments", small).plaintext == b"x"
        assert isinstance(large, e.PlaintextTooLarge)
        assert large.limit == MAX_DATA_BYTES
