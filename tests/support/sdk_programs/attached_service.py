"""A service that runs while an operator follows a runbook: SDK calls, a watch and a leased key.

It is a process of its own, so that it can use the SDK of any release. It never reconnects or restarts by itself,
and prints one JSON line for each thing that it sees. `AttachedService` reads those lines.
"""

import json
import subprocess
import sys
import threading
import time

KEY = "payments"
LEASED = "cards"


def say(**line):
    sys.stdout.write(json.dumps(line) + "\n")
    sys.stdout.flush()


def watch(events):
    try:
        for event in events:
            say(event=event.type.name, name=event.name, version=event.version)
    except Exception as error:
        say(error=f"the watch ended: {error!r}")


def serve(profile):
    from qkms_client import Client

    kms = Client.from_profile(profile)
    events = kms.watch_keys()
    events.open()
    threading.Thread(target=watch, args=(events,), daemon=True).start()
    leased = kms.leased_key(LEASED)
    first = kms.encrypt(KEY, b"first")
    while True:
        begun = time.time()
        try:
            assert kms.decrypt(KEY, first).plaintext == b"first"
            fresh = kms.encrypt(KEY, b"fresh")
            local = leased.encrypt(b"local")
            assert kms.decrypt(KEY, fresh).plaintext == b"fresh"
            assert kms.decrypt(LEASED, local).plaintext == b"local"
            say(served=begun, node=fresh.header.node_id, version=fresh.version, leased=local.version)
        except Exception as error:
            say(error=repr(error))
        time.sleep(0.2)


class AttachedService:
    """The service uses the SDK that `python` has. `prefix` is a command that runs it in another network."""

    def __init__(self, profile, python=sys.executable, prefix=()):
        self.lines = []
        command = [*prefix, python, "-P", __file__, profile]
        self._process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    @property
    def errors(self):
        """Every failed round so far. A runbook without an outage leaves none."""
        return [line["error"] for line in self.lines if "error" in line]

    def wait_until_served(self, seconds=90):
        """Waits for a whole round that begins after now; returns its `node`, `version` and `leased` version."""
        now = time.time()
        return self._wait("a served round", lambda line: line.get("served", 0) > now, seconds)

    def wait_for_event(self, kind, name, seconds=60, **fields):
        """Waits until the watch has delivered this event."""
        wanted = {"event": kind, "name": name, **fields}
        return self._wait(f"the event {wanted}", lambda line: wanted.items() <= line.items(), seconds)

    def close(self):
        self._process.kill()
        self._process.wait()
        self._reader.join()
        self._process.stdout.close()

    def _read(self):
        for line in self._process.stdout:
            self.lines.append(json.loads(line))

    def _wait(self, what, matches, seconds):
        from qkms_dev.cluster.waits import NotYet, wait_for

        def probe():
            assert self._process.poll() is None, "the service has exited"
            if found := next(filter(matches, list(self.lines)), None):
                return found
            raise NotYet(f"its last errors: {self.errors[-3:]}")

        return wait_for(what, probe, seconds)


if __name__ == "__main__":
    serve(sys.argv[1])
