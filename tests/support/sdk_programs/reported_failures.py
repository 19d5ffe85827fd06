"""Fails in many ways while Sentry reports to a list, and prints which secrets each report shows.

Arguments: a profile, and a folder for files. The program's own frames hold no secret in a local variable.
"""

import asyncio
import io
import json
import secrets
import sys
import traceback
from datetime import timedelta
from pathlib import Path

import sentry_sdk
from sentry_sdk.transport import Transport

from qkms_client import AsyncClient, Client, Login, Profile, batch, load_profile

SECRET = "-".join(["hush"] * 20)  # computed, because reports quote the source
OWN = load_profile(sys.argv[1])
FOLDER = Path(sys.argv[2])
PEM = OWN.private_key.read_text()
EVENTS = []


class Sink(Transport):
    def capture_envelope(self, envelope):
        EVENTS.extend(filter(None, [envelope.get_event()]))


def fail(*_):
    raise OSError("the disk is full")


def load_damaged_profile():
    (FOLDER / "damaged.toml").write_text(f'private_key = """{PEM}"""\nnonsense')
    Client.from_profile(FOLDER / "damaged.toml")


FAILURES = {
    "open into a missing folder": lambda kms: kms.open_file(FOLDER / "sealed", FOLDER / "no" / "file"),
    "seal into a missing folder": lambda kms: kms.seal_file("cards", io.BytesIO(b"x"), FOLDER / "no" / "file"),
    "rewrap into a missing folder": lambda kms: kms.rewrap_file("cards", FOLDER / "sealed", FOLDER / "no" / "x"),
    "failing callback": lambda kms: kms.open_file(FOLDER / "sealed", io.BytesIO(), done=fail),
    "mismatched key": lambda kms: type(kms)(Profile(OWN.endpoints, OWN.ca, OWN.ca, OWN.private_key)),
    "invalid profile": lambda kms: Profile({}, OWN.ca, OWN.certificate, PEM),
    "damaged profile": lambda kms: load_damaged_profile(),
    "token in place of a function": lambda kms: Login(["127.0.0.1:1"], token=SECRET),
    "malformed token": lambda kms: type(kms)(
        Profile(ca=OWN.ca, login=Login(["127.0.0.1:1"], token=lambda: SECRET))
    ).login(),
    "unknown key": lambda kms: kms.encrypt("nothing", SECRET.encode()),
    "wrong type": lambda kms: kms.encrypt("cards", plaintext=SECRET),
    "too large for a lease": lambda kms: kms.leased_key("cards").encrypt(SECRET.encode() * 1000),
    "item of a batch": lambda kms: kms.batch([batch.encrypt("nothing", SECRET.encode())] * 2),
    "imported material": lambda kms: kms.import_version("nothing", SECRET.encode()),
    "imported private key": lambda kms: kms.import_private_key("nothing", PEM.encode(), SECRET.encode()),
    "backup of Vault": lambda kms: kms.import_vault_backup("moved", SECRET),
    "access token": lambda kms: kms.create_token("", ttl=timedelta(hours=1), token=SECRET),
    "passphrase of a seal": lambda kms: kms.unseal("nobody", SECRET.encode()),
    "shares": lambda kms: kms.verify_recovery([SECRET, SECRET]),
    "passphrase of a backup": lambda kms: kms.restore_backup(io.BytesIO(), "memory-1", passphrase=SECRET.encode()),
    "the service's own variable": lambda kms, value=SECRET: kms.get_key("nothing"),
}


async def report(kms, failure):
    """Returns Sentry's report of a failure, and that of the standard library."""
    try:
        result = failure(kms)
        if asyncio.iscoroutine(result):
            result = await result
        if isinstance(result, list):
            raise result[-1]
    except Exception as error:
        sentry_sdk.capture_exception(error)
        lines = traceback.TracebackException.from_exception(error, capture_locals=True).format()
        return {"sentry": json.dumps(EVENTS.pop()["exception"]), "traceback": "".join(lines)}
    raise AssertionError("it has not failed")


async def main():
    sentry_sdk.init("http://public@127.0.0.1:1/1", transport=Sink, auto_enabling_integrations=False)
    secrets.token_bytes = lambda size: SECRET.encode()[:size]  # the keys of files
    with Client(OWN) as blocking:
        blocking.seal_file("cards", io.BytesIO(b"x"), FOLDER / "sealed")
        async with AsyncClient(OWN) as asynchronous:
            for kms in (blocking, asynchronous):
                for name, failure in FAILURES.items():
                    for reporter, text in (await report(kms, failure)).items():
                        if SECRET[:9] in text or PEM.splitlines()[1] in text:
                            print(f"{type(kms).__name__}, {reporter}: {name}")


asyncio.run(main())
