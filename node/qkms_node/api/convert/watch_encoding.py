"""Encodes watch responses, and encodes each event only once for all watchers.

In protobuf's encoding, concatenated messages of one type are one merged message, with
repeated fields appended. So a response is the encoding of its header and token, followed
by those of its events.
"""

from functools import lru_cache

from qkms.v1 import common_pb2
from qkms.v1 import key_pb2 as pb
from qkms_node.api.convert import messages
from qkms_node.ledger.records import EventRecord
from qkms_node.service.keys.watch import MAX_BATCH, Delivery


def encoded(header: common_pb2.ResponseHeader, delivery: Delivery) -> bytes:
    """A serialized WatchKeysResponse."""
    head = pb.WatchKeysResponse(header=header, resume_token=delivery.resume_token).SerializeToString()
    return b"".join((head, *map(_event, delivery.events)))


@lru_cache(maxsize=2 * MAX_BATCH)
def _event(record: EventRecord) -> bytes:
    return pb.WatchKeysResponse(events=[messages.event(record)]).SerializeToString()
