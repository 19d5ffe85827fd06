"""Reads the errors of raw gRPC calls."""

from typing import Any

import grpc
import grpc.aio
import pytest
from google.rpc import error_details_pb2, status_pb2

from qkms.v1 import crypto_pb2, crypto_pb2_grpc
from qkms_client.transport.failures.status import error_of


async def refusal(call: Any) -> tuple[grpc.StatusCode, error_details_pb2.ErrorInfo, str]:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call
    trailing = dict(caught.value.trailing_metadata() or ())
    status = status_pb2.Status.FromString(trailing["grpc-status-details-bin"])
    info = error_details_pb2.ErrorInfo()
    assert status.details[0].Unpack(info)
    assert info.domain == "qkms"
    return caught.value.code(), info, caught.value.details() or ""


async def reason(call):
    with pytest.raises(grpc.aio.AioRpcError) as raised:
        await call
    return error_of(raised.value.code(), raised.value.details(), raised.value.trailing_metadata()).reason


async def draw(channel):
    """Asks for random bytes; returns "ok", or the message of the error."""
    try:
        await crypto_pb2_grpc.CryptoServiceStub(channel).RandomBytes(crypto_pb2.RandomBytesRequest(length=8))
    except grpc.aio.AioRpcError as error:
        return error.details()
    return "ok"
