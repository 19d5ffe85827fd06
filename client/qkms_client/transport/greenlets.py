"""Makes blocking gRPC calls yield to other greenlets in a process that gevent has patched. Otherwise does nothing.

gRPC waits in C, where gevent cannot switch. Its `init_gevent` moves those waits to the hub's thread pool, so the
SDK calls it. Calls are then made as futures: they share one thread per channel, and a greenlet that waits for one
can be killed. Killing one that is inside a blocking call would free the queue on which its thread still waits.
"""

import os
import sys
import threading
import time
from collections.abc import Callable
from typing import Any
from weakref import WeakSet

import grpc
import grpc.experimental.gevent

from qkms_client.transport.channel_options import options
from qkms_client.transport.forking import CALLS, MAX_WAIT_S

SPARE_THREADS = 10
"""Threads of the hub's pool beyond one per channel, for name resolution and the program; gevent's default size."""

_channels: WeakSet[Any] = WeakSet()
_calls: WeakSet[Any] = WeakSet()
_main_hub: Any = None


def open_channel(address: str, credentials: grpc.ChannelCredentials, proxy: str) -> grpc.Channel:
    """Creates a blocking channel. Make its calls with `call_unary`, and close it."""
    cooperate()
    with CALLS:
        channel = grpc.secure_channel(address, credentials, options=options(proxy))
    if _main_hub is not None:
        _channels.add(channel)
    if cooperate():
        pool = _main_hub.threadpool
        pool.maxsize = max(pool.maxsize, len(_channels) + SPARE_THREADS)
    return channel


def call_unary(method: Any, request: object, timeout: float) -> tuple[Any, grpc.Call]:
    """Calls a method of a channel or stub. Returns the response and the ended call; raises grpc.RpcError."""
    with CALLS:
        if not cooperate():
            ended: tuple[Any, grpc.Call] = method.with_call(request, timeout=timeout)
            return ended
        future, done = method.future(request, timeout=timeout), threading.Event()
        _calls.add(future)
        try:
            future.add_done_callback(lambda _: done.set())
            done.wait()  # `result` polls, which takes all CPU time with a thousand callers
            return future.result(), future
        except grpc.FutureCancelledError:
            raise future from None  # also the grpc.RpcError of its call
        finally:
            future.cancel()


def call_stream(method: Any, request: object) -> Any:
    """Begins a call with a stream of responses. Under gevent, a fork cancels it."""
    with CALLS:
        is_greenlet, call = cooperate(), method(request)
        if is_greenlet:
            _calls.add(call)
        return call


def spawn_in_main_hub(function: Callable[[], None]) -> bool:
    """Starts a greenlet, from any thread and without waiting. Returns False if gRPC is not used with gevent."""
    if _main_hub is None:
        return False
    _main_hub.loop.run_callback_threadsafe(sys.modules["gevent"].spawn, function)
    return True


def cooperate() -> bool:
    """Prepares gRPC for gevent if the caller is a greenlet of the main thread. Returns whether it is."""
    global _main_hub
    monkey = sys.modules.get("gevent.monkey")
    if monkey is None or not monkey.is_module_patched("threading"):
        return False
    hub = sys.modules["gevent"].get_hub()
    if hub.main_hub and hub is not _main_hub:
        _main_hub = hub
        # gRPC registers its fork handlers with its first channel. They stop all futures, so ours must run
        # before them, and be registered after them. This channel never connects.
        grpc.insecure_channel("localhost:1").close()
        os.register_at_fork(before=_end_calls, after_in_parent=CALLS.release)
        grpc.experimental.gevent.init_gevent()
    return bool(hub.main_hub)


def _end_calls() -> None:
    """Before a fork, which gevent also makes for `subprocess`: gRPC would wait for open calls in the child."""
    CALLS.hold()
    if not cooperate():
        return
    for call in list(_calls):
        call.cancel()
    end = time.monotonic() + MAX_WAIT_S
    # No public name tells when gRPC has taken the last event of a cancelled call.
    while any(channel._call_state.managed_calls for channel in list(_channels)) and time.monotonic() < end:
        time.sleep(0.001)
