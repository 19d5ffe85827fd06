"""A program that forks while its threads call a node, and also calls from its children and a process pool.

Arguments: a profile and the number of children. Prints the exit code of each child and the pool's answer.
"""

import json
import os
import signal
import sys
import threading
import time
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context

from qkms_client import Client

CHILD_S = 60


def primary(kms: Client) -> int:
    return kms.get_key("payments").primary_version


def main(profile: str, children: int) -> None:
    kms = Client.from_profile(profile)
    calls = [0] * 4

    def work(place: int) -> None:
        while True:
            primary(kms)
            calls[place] += 1

    for place in range(len(calls)):
        threading.Thread(target=work, args=(place,), daemon=True).start()
    while not all(calls):
        time.sleep(0.01)
    forked = []
    for _ in range(children):
        child = os.fork()
        if not child:
            signal.alarm(CHILD_S)  # ends a child that hangs, which its exit code then shows
            for _ in range(3):
                primary(kms)
            os._exit(0)
        forked.append(child)
    ends = [os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) for child in forked]
    before = calls.copy()
    while any(now == then for now, then in zip(calls, before, strict=True)):
        time.sleep(0.01)
    with ProcessPoolExecutor(1, mp_context=get_context("spawn")) as pool:
        print(json.dumps([ends, pool.submit(primary, kms).result()]))
    sys.stdout.flush()
    os._exit(0)


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
