"""Opens the channels of `AsyncClient`, and tells when a fork has made grpc.aio unusable."""

import os
from weakref import WeakSet

import grpc.aio

from qkms_client.transport.channel_options import options

_channels: WeakSet[grpc.aio.Channel] = WeakSet()
_is_inherited = False


def open_channel(
    address: str, credentials: grpc.ChannelCredentials, proxy: str, *, crypto: bool = False
) -> grpc.aio.Channel:
    """Creates a channel in the running event loop."""
    _channels.add(channel := grpc.aio.secure_channel(address, credentials, options=options(proxy, crypto=crypto)))
    return channel


def refuse_after_fork() -> None:
    """Raises RuntimeError if a call would hang or crash: the thread that polls all channels is the parent's."""
    if _is_inherited:
        raise RuntimeError(
            "AsyncClient cannot be used here: this process was forked while an AsyncClient was connected; close "
            "that one before the fork, start the process with `spawn`, or use Client"
        )


def _record_fork() -> None:
    global _is_inherited
    _is_inherited |= bool(_channels)


os.register_at_fork(after_in_child=_record_fork)
