"""Uses the SDK under gevent. Arguments: a profile with one node, and `early`, `late` or `init_gevent`.

All connections pass a relay that runs in greenlets of this process, so a call that does not yield never ends.
The program exits without closing its client, with a watch open.
"""

import sys

from gevent import monkey

if sys.argv[2] != "late":
    monkey.patch_all()
if sys.argv[2] == "init_gevent":
    import grpc.experimental.gevent

    grpc.experimental.gevent.init_gevent()

import gc
import os
import socket
from contextlib import suppress
from dataclasses import replace

import gevent
import gevent.event
import gevent.socket

from qkms.addresses import split_address
from qkms_client import Client, batch, load_profile
from qkms_client.flows.crypto import encryption as flows
from qkms_client.flows.crypto import lease_book
from qkms_client.transport.calls.following import TICK_S

direct = load_profile(sys.argv[1])
[(node, address)] = direct.endpoints.items()
listener = gevent.socket.socket()
listener.bind(("127.0.0.1", 0))
listener.listen(64)
profile = replace(direct, endpoints={node: f"127.0.0.1:{listener.getsockname()[1]}"})
kms, earlier = Client(profile), Client(direct)
KEY = earlier.create_key(f"cards-{os.getpid()}", allow_leases=True).name
if sys.argv[2] == "late":
    monkey.patch_all()
    gevent.sleep(1.5 * TICK_S)  # the thread that follows the cluster for `earlier` wakes up in a patched process

flowing = gevent.event.Event()
relayed = set()
leases = []
flowing.set()


def copy(source, target):
    with suppress(OSError):
        while data := source.recv(65_536):
            flowing.wait()
            target.sendall(data)


def relay(near):
    with near, socket.create_connection(split_address(address)) as far:
        relayed.add(near)
        copies = [gevent.spawn(copy, near, far), gevent.spawn(copy, far, near)]
        gevent.wait(copies, count=1)
        gevent.killall(copies)
        relayed.remove(near)


def accept():
    while True:
        gevent.spawn(relay, listener.accept()[0])


def wait_until(condition):
    while not condition():
        gevent.sleep(0.01)


def together(function, count):
    return [each.get() for each in [gevent.spawn(function) for _ in range(count)]]


def assert_interrupted(function):
    with gevent.Timeout(0.05, False):
        function()
        raise AssertionError("the call has ended")


def check_calls():
    assert together(lambda: kms.decrypt(KEY, kms.encrypt(KEY, b"x")).plaintext, 50) == [b"x"] * 50
    encrypted = kms.batch([batch.encrypt(KEY, b"x")] * 300)
    assert len(list(kms.rewrap_all(KEY, encrypted[:20]))) == 20
    assert together(lambda: earlier.get_key(KEY).name, 5) == [KEY] * 5
    assert gevent.get_hub().threadpool.apply(earlier.get_key, (KEY,)).name == KEY


def check_interruptions():
    encrypted = kms.encrypt(KEY, b"x")
    flowing.clear()
    assert_interrupted(lambda: kms.encrypt(KEY, b"x"))
    assert_interrupted(lambda: kms.batch([batch.encrypt(KEY, b"x")] * 3))
    assert_interrupted(lambda: list(kms.rewrap_all(KEY, [encrypted] * 3)))
    assert_interrupted(lambda: Client(profile).get_key(KEY))
    first, *others = (gevent.spawn(kms.leased_key(KEY).encrypt, b"x") for _ in range(50))
    wait_until(lambda: leases)
    gevent.sleep(0.05)
    first.kill()
    flowing.set()
    assert [each.get().version for each in others] == [1] * 49
    assert len(leases) == 2


def check_renewal_and_following():
    lease_book.RENEW_SHARE = 0.0
    context = {"tenant": "acme"}
    kms.leased_key(KEY).encrypt(b"x", context=context)
    lease = kms._leases.use(KEY, tuple(context.items()), 0, 0.0)
    until = lease.until
    wait_until(lambda: kms.leased_key(KEY).encrypt(b"x", context=context) and lease.until > until)  # use renews
    wait_until(lambda: kms._shared.directory.members)
    earlier._shared.directory.members = {}
    earlier._follower._poll_at = 0.0
    wait_until(lambda: earlier._shared.directory.members)


def check_watches():
    """With more clients than the hub's pool has threads."""
    wait_until(lambda: gc.collect() is not None and len(relayed) == 1)
    watches = [Client(profile).watch_keys(KEY) for _ in range(12)]
    for watch in watches:
        watch.open()
        assert_interrupted(watch.__next__)
    readers = [gevent.spawn(next, watch) for watch in watches]
    kms.rotate_key(KEY)
    assert {each.get().name.startswith(KEY) for each in readers} == {True}
    reader = gevent.spawn(list, watches[0])
    gevent.sleep(0.05)
    watches[0].close()
    reader.get()


def check_interruption_after_a_message():
    with kms.watch_keys(KEY) as watch:
        reader = gevent.spawn(next, watch)
        gevent.sleep(0.05)
        with kms._lock:
            earlier.rotate_key(KEY)
            wait_until(lambda: watch._stream._reading is None or watch._stream._reading.done())
            gevent.sleep(0.05)
            reader.kill()
        assert next(watch).name.startswith(KEY)


def check_dropped_clients():
    wait_until(lambda: gc.collect() is not None and len(relayed) == 1)


def check_fork():
    with earlier.watch_keys(KEY) as watch:
        child = os.fork()
        if not child:
            listener.close()
            with gevent.Timeout(60):
                together(lambda: earlier.get_key(KEY), 5)
                earlier.rotate_key(KEY)
                next(watch)
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0
        assert next(watch).name.startswith(KEY)


def record_lease(*args, lease=flows.lease):
    leases.append(args)
    return lease(*args)


flows.lease = record_lease
acceptor = gevent.spawn(accept)
for check in (
    check_calls,
    check_interruptions,
    check_renewal_and_following,
    check_watches,
    check_interruption_after_a_message,
    check_dropped_clients,
):
    check()
    print(check.__name__, flush=True)
kms.close()
wait_until(lambda: not relayed)
acceptor.kill()
if sys.argv[2] != "late":  # gevent's fork hook fails on any unpatched thread
    check_fork()
gevent.spawn(list, earlier.watch_keys())
gevent.sleep(0.05)
print("end")
