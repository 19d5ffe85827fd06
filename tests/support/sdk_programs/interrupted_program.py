"""Interrupts calls of the blocking client with a signal, at one line after another. A deadlock ends the program.

Arguments: the profile; what the handler does; and `gevent`, if that shall patch the process.
"""

import sys

if "gevent" in sys.argv:
    from gevent import monkey

    monkey.patch_all()

import faulthandler
import itertools
import signal
import threading
import time
from contextlib import suppress
from dataclasses import replace

from qkms_client import Client, load_profile
from qkms_client.errors import ClientClosed
from qkms_client.sync import leasing, runner
from qkms_dev.cluster.waits import patient

PROFILE = load_profile(sys.argv[1])
ACTION = sys.argv[2]
leasing.REPORT_S = patient(10)
runner.GREENLET_WAIT_S = 0.5
WITH_LOCKS = (
    "lease_book",
    "sync/runner",
    "sync/stream",
    "sync/flights",
    "forking",
    "interruptions",
    "/threading.py",
)
seen = set()


def interrupt(call, handle):
    """Runs `call`, with a signal at the first line that has had none yet. Returns whether there was one."""
    fired = False

    def trace(frame, event, _):
        nonlocal fired
        name = frame.f_code.co_filename
        if fired or not (any(part in name for part in WITH_LOCKS) or name.endswith("grpc/_channel.py")):
            return None
        if event == "line" and (name, frame.f_lineno) not in seen:
            seen.add((name, frame.f_lineno))
            fired = True
            signal.raise_signal(signal.SIGUSR1)
        return trace

    signal.signal(signal.SIGUSR1, lambda *_: handle())
    faulthandler.dump_traceback_later(patient(30), exit=True)
    sys.settrace(trace)
    try:
        call()
    finally:
        sys.settrace(None)
    return fired


def wait_until_closed(kms):
    with suppress(ClientClosed):
        while kms.get_key("cards"):
            time.sleep(0.001)


def close_during(prepare):
    while True:
        kms = Client(PROFILE)
        cards = kms.leased_key("cards")
        cards.encrypt(b"x")
        call = prepare(kms, cards)
        fired = True
        with suppress(ClientClosed, StopIteration):
            fired = interrupt(call, kms.close)
        if not fired:
            kms.close()
            return
        if "gevent" in sys.argv:  # a greenlet closes it
            wait_until_closed(kms)
        for use in (cards.encrypt, lambda data, kms=kms: kms.encrypt("cards", data)):
            with suppress(ClientClosed):
                use(b"x")
                raise AssertionError("the client is not closed")


def call_during_calls():
    numbers = itertools.count()
    with Client(PROFILE) as kms:
        cards = kms.leased_key("cards")
        context = {}

        def use():
            assert kms.decrypt("cards", cards.encrypt(b"x", context=context), context=context).plaintext == b"x"

        while context := {"number": str(next(numbers))}:  # each needs a new lease
            if not interrupt(use, use):
                return


def close_while_waiting():
    """A watch waits for an event, or for its next attempt. Under gevent, the hub gets the signal."""
    for profile in (PROFILE, replace(PROFILE, endpoints={"node": sys.argv[3]})):
        kms = Client(profile)
        signal.signal(signal.SIGALRM, lambda *_, kms=kms: kms.close())
        faulthandler.dump_traceback_later(patient(30), exit=True)
        signal.setitimer(signal.ITIMER_REAL, 0.3)
        assert list(kms.watch_keys("cards", give_up_after=None)) == []


def close_while_another_thread_has_the_lock():
    """That thread waits for the interrupted one, as for the lock of a log's handler."""
    kms = Client(PROFILE)
    has_lock = threading.Event()
    returned = threading.Event()

    def hold():
        with kms._lock:
            has_lock.set()
            returned.wait()

    threading.Thread(target=hold).start()
    has_lock.wait()
    faulthandler.dump_traceback_later(patient(30), exit=True)
    kms.close()
    returned.set()
    wait_until_closed(kms)


match ACTION:
    case "leased":
        close_during(lambda _, cards: lambda: cards.encrypt(b"x"))
    case "remote":
        close_during(lambda _, cards: lambda: cards.encrypt(b"x", context={"not": "leased yet"}))
    case "watch":
        close_during(lambda kms, _: kms.watch_keys("cards").open)
    case "closing":
        close_during(lambda kms, _: kms.close)
    case "calls":
        call_during_calls()
    case "waiting":
        close_while_waiting()
    case "held":
        close_while_another_thread_has_the_lock()
faulthandler.cancel_dump_traceback_later()
print(len(seen))
