"""Uses a cluster until standard input ends, then prints `{"done": …, "errors": […]}`. Argument: a client profile.

It runs with the SDK of any release. Every call must succeed: the SDK is to hide the restart of a node. At the
end, every acknowledged version must exist and every ciphertext must decrypt. It prints `running` after its first
round of calls.
"""

import json
import sys
import threading

from qkms_client import Client
from qkms_client.errors import QkmsError


def main() -> None:
    ended = threading.Event()
    threading.Thread(target=lambda: (sys.stdin.read(), ended.set()), daemon=True).start()
    done = 0
    errors = []
    sealed = {}
    primaries = {}
    ciphertexts = []
    with Client.from_profile(sys.argv[1]) as kms:
        while not ended.is_set():
            name = f"steady-{done // 20}"
            try:
                if done % 20 == 0:
                    primaries[name] = kms.create_key(name).primary_version
                elif done % 20 == 10:
                    primaries[name] = kms.rotate_key(name).version.version
                sealed[name] = kms.encrypt(name, name.encode())
                ciphertexts.append((name, sealed[name]))
                for known in (name, "steady-0"):
                    assert kms.decrypt(known, sealed[known]).plaintext == known.encode()
            except (QkmsError, AssertionError) as error:
                errors.append(f"{name}: {error!r}")
            done += 1
            if done == 1:
                print("running", flush=True)
        errors += [
            f"{name}: lost a version" for name in primaries if kms.get_key(name).primary_version != primaries[name]
        ]
        errors += [
            f"{name}: wrong plaintext"
            for name, one in ciphertexts
            if kms.decrypt(name, one).plaintext != name.encode()
        ]
    print(json.dumps({"done": done, "errors": errors}))


main()
