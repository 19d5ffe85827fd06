"""Decodes the answer to one call of a Batch or Stream."""

from qkms.batchable import STATUS_FIELD
from qkms.v1 import crypto_pb2 as pb
from qkms_client.errors import AnswerNotUnderstood
from qkms_client.transport.flow import Event
from qkms_client.transport.status import error_of_status


def event_of(answer: pb.CryptoAnswer, now: float) -> Event:
    """Returns the event that a separate RPC would have produced."""
    field = answer.WhichOneof("answer")
    if field is None:
        return Event(now, error=AnswerNotUnderstood("a call has no answer that this client understands"))
    if field == STATUS_FIELD:
        return Event(now, error=error_of_status(answer.status))
    return Event(now, response=getattr(answer, field))
