"""Opens the channels of `AsyncClient`, and tells when a fork has made grpc.aio unusable."""

from weakref import WeakSet

import grpc.aio

from qkms_client.transport.channels.channel_options import options
from qkms_client.transport.process.forking import CALLS


class _Channels:
    """The channels of this process, and whether it has inherited any from its parent."""

    def __init__(self) -> None:
        self.alive: WeakSet[grpc.aio.Channel] = WeakSet()
        self.is_inherited = False
        CALLS.on_fork(self._record_fork)

    def _record_fork(self) -> None:
        self.is_inherited |= bool(self.alive)


_channels = _Channels()


def open_channel(
    address: str, credentials: grpc.ChannelCredentials, proxy: str, *, crypto: bool = False
) -> grpc.aio.Channel:
    """Creates a channel in the running event loop."""
    channel = grpc.aio.secure_channel(address, credentials, options=options(proxy, crypto=crypto))
    _channels.alive.add(channel)
    return channel


def refuse_after_fork() -> None:
    """Raises RuntimeError if a call would hang or crash: the thread that polls all channels is the parent's."""
    CALLS.notice_fork()
    if _channels.is_inherited:
        raise RuntimeError(
            "AsyncClient cannot be used here: this process was forked while an AsyncClient was connected; close "
            "that one before the fork, start the process with `spawn`, or use Client"
        )
