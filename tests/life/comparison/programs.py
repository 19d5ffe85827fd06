"""Ordinary programs, which count their calls. Each release's own Python runs this file: `programs.py NAME FOLDER`.

The folder has their profiles and `settings.json`, and receives `started` and `result.json`. A wrong answer
is no lost call: it crashes the program.
"""

import asyncio
import json
import queue
import ssl
import subprocess
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from threading import Thread
from uuid import uuid4

from qkms_client import AsyncClient, Client, QkmsError, load_profile
from qkms_client.types import Grade

FOLDER = Path(sys.argv[2])
PROFILE = FOLDER / "service.toml"
SETTINGS = json.loads((FOLDER / "settings.json").read_text())
KEY = SETTINGS["key"]
SIZE = SETTINGS["size"]
CARD = b"4111 1111 1111 1111"
PATIENCE_S = 15.0
SCRIPT = """
import sys
from qkms_client import Client, QkmsError
try:
    with Client.from_profile(sys.argv[1]) as kms:
        kms.encrypt(sys.argv[2], b"hello")
except QkmsError as error:
    print(type(error).__name__)
"""
times = []
losses = []


class Lost(Exception):
    """A call has failed without an error of the SDK."""


@contextmanager
def call(*failures):
    began = time.monotonic()
    try:
        yield
    except (QkmsError, Lost, *failures) as error:
        losses.append(str(error) if isinstance(error, Lost) else type(error).__name__)
        print(repr(error), file=sys.stderr)
    else:
        times.append(time.monotonic() - began)


def repeat(pause_s):
    """Yields until the program's time is over."""
    (FOLDER / "started").touch()
    end = time.monotonic() + SIZE
    while time.monotonic() < end:
        yield
        time.sleep(pause_s)


async def start_calls(send, count, pause_s=0.0, prepare=None):
    """Starts calls on one `AsyncClient`, without waiting for earlier ones."""

    async def one(number):
        await asyncio.sleep(number * pause_s)
        with call():
            await send(kms)

    async with AsyncClient.from_profile(PROFILE) as kms:
        if prepare:
            await prepare(kms)
        (FOLDER / "started").touch()
        await asyncio.gather(*map(one, range(count)))


def service():
    asyncio.run(start_calls(lambda kms: kms.encrypt(KEY, CARD), 80 * SIZE, 1 / 80))


def quiet():
    """Makes one call a second. It first asks each node for its status, and so has a young connection to each."""

    async def greet(kms):
        for node in kms.profile.endpoints:
            await kms.status(node=node)

    asyncio.run(start_calls(lambda kms: kms.encrypt(KEY, CARD), SIZE, 1.0, greet))


def worker():
    """Like `quiet`, but with the blocking client, whose next call waits for the last."""
    with Client.from_profile(PROFILE) as kms:
        for node in kms.profile.endpoints:
            kms.status(node=node)
        for _ in repeat(1):
            with call():
                kms.encrypt(KEY, CARD)


def reads():
    asyncio.run(start_calls(lambda kms: kms.get_key(KEY), SIZE))


def changes():
    asyncio.run(start_calls(lambda kms: kms.create_key(f"key-{uuid4()}"), SIZE))


def hurried():
    """Creates keys, while another part of the program does so with too short a time limit, and is not counted."""

    async def hurry(kms):
        while True:
            with suppress(QkmsError):
                await kms.create_key(f"key-{uuid4()}", timeout=0.3)
            await asyncio.sleep(0.05)

    async def begin_hurrying(kms):
        await kms.get_key(KEY)
        hurrying.extend(asyncio.create_task(hurry(kms)) for _ in range(2))

    hurrying = []
    asyncio.run(start_calls(lambda kms: kms.create_key(f"key-{uuid4()}"), 5 * SIZE, 1 / 5, begin_hurrying))


def threads():
    def work(_):
        for _ in repeat(0.25):
            with call():
                key = kms.create_key(f"key-{uuid4()}")
                assert kms.decrypt(key, kms.encrypt(key, CARD).ciphertext).plaintext == CARD

    with Client.from_profile(PROFILE) as kms, ThreadPoolExecutor(8) as pool:
        list(pool.map(work, range(8)))


def scripts():
    command = [sys.executable, "-c", SCRIPT, PROFILE, KEY]
    for _ in repeat(0):
        with call():
            if error := subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout.strip():
                raise Lost(error)


def leases():
    """A call stores a hundred values of a new tenant, and so needs a new lease."""
    with Client.from_profile(PROFILE) as kms:
        cards = kms.leased_key(KEY)
        for _ in repeat(0.1):
            context = {"tenant": str(uuid4())}
            with call():
                stored = [cards.encrypt(CARD, context=context).ciphertext for _ in range(100)]
                assert kms.decrypt(KEY, stored[-1], context=context).plaintext == CARD


def watch():
    """The first call opens the watch. Each other one creates a key, and waits for its event."""
    names = queue.Queue()

    def follow():
        for event in events:
            names.put(event.name)

    with Client.from_profile(PROFILE) as kms, ExitStack() as watching:
        with call():
            events = watching.enter_context(kms.watch_keys())
            Thread(target=follow, daemon=True).start()
        for _ in repeat(0.1):
            name = f"key-{uuid4()}"
            with call(queue.Empty):
                kms.create_key(name)
                while names.get(timeout=PATIENCE_S) != f"keys/{name}":
                    pass


def root():
    """A call rotates the root, and waits until a new one from QKD is active."""
    with Client.from_profile(FOLDER / "operator.toml") as kms:
        for _ in repeat(1):
            with call():
                end = time.monotonic() + 2 * PATIENCE_S
                epoch = kms.status().active_root.epoch
                kms.rotate_root()
                while (active := kms.status().active_root).epoch == epoch and time.monotonic() < end:
                    time.sleep(0.1)
                if active.epoch == epoch or active.grade < Grade.QKD:
                    raise Lost("no new root from QKD")


def hvac():
    from hvac import Client, exceptions  # The releases' environments lack it.
    from requests import RequestException

    transit = Client(SETTINGS["vault"], SETTINGS["token"], verify=SETTINGS["ca"]).secrets.transit
    for _ in repeat(0.05):
        with call(exceptions.VaultError, RequestException):
            ciphertext = transit.encrypt_data(KEY, plaintext="aGVsbG8=")["data"]["ciphertext"]
            assert transit.decrypt_data(KEY, ciphertext)["data"]["plaintext"] == "aGVsbG8="


def grpcio():
    """A client without the SDK, and without retries, sends all its calls at once to one node."""
    import grpc

    from qkms.v1 import crypto_pb2, crypto_pb2_grpc

    profile = load_profile(PROFILE)
    files = (path.read_bytes() for path in (profile.ca, profile.private_key, profile.certificate))
    credentials = grpc.ssl_channel_credentials(*files)
    request = crypto_pb2.EncryptRequest(name=f"keys/{KEY}", plaintext=CARD)

    async def send(stub):
        with call():
            try:
                assert (await stub.Encrypt(request, timeout=4 * PATIENCE_S)).ciphertext
            except grpc.RpcError as error:
                raise Lost(error.code().name) from None

    async def send_all():
        options = [("grpc.enable_retries", 0)]
        async with grpc.aio.secure_channel(profile.endpoints["node-2"], credentials, options) as channel:
            stub = crypto_pb2_grpc.CryptoServiceStub(channel)
            (FOLDER / "started").touch()
            await asyncio.gather(*(send(stub) for _ in range(SIZE)))

    asyncio.run(send_all())


def encryptor():
    """A call draws a fresh key in one site, and collects it in another."""
    import httpx

    def ask(sae, path):
        context = ssl.create_default_context(cafile=SETTINGS["ca"])
        context.load_cert_chain(sae["certificate"], sae["private_key"])
        response = httpx.get(
            f"{sae['url']}/api/v1/keys/{path}", verify=context, timeout=PATIENCE_S, trust_env=False
        )
        return response.raise_for_status().json()["keys"][0]

    master, slave = SETTINGS["encryptors"]
    for _ in repeat(1):
        with call(httpx.HTTPError):
            drawn = ask(master, "sae:b/enc_keys")
            assert ask(slave, f"sae:a/dec_keys?key_ID={drawn['key_ID']}")["key"] == drawn["key"]
            if not drawn["key_extension"]["fresh"]:
                raise Lost("not fresh")


if __name__ == "__main__":
    globals()[sys.argv[1]]()
    (FOLDER / "result.json").write_text(json.dumps({"times": times, "losses": Counter(losses)}))
