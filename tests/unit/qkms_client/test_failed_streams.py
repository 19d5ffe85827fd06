"""A closed channel keeps dialling while one of its calls exists, so no failed call may wait for the collector."""

import gc
import socket
import weakref

import grpc

from basics.eventually import eventually
from qkms.v1 import key_pb2
from qkms_client.aio.stream import AsyncStream
from qkms_client.transport.flow import OpenStream
from qkms_client.transport.methods import method_of


async def test_a_failed_watch_leaves_no_call_behind(request):
    gc.disable()
    request.addfinalizer(gc.enable)
    watch = key_pb2.WatchKeysRequest()
    stream = AsyncStream()
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        async with grpc.aio.insecure_channel(f"127.0.0.1:{refusing.getsockname()[1]}") as channel:
            stream.open(channel, OpenStream("node-1", method_of(watch, key_pb2.WatchKeysResponse), watch))
            call = weakref.ref(stream._call)
            assert (await stream.receive(None)).error
    del stream
    await eventually(lambda: call() is None)
