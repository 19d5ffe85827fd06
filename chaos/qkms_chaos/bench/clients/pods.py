"""Simulates pods that start at once: each logs in, encrypts with its new credential, and stays connected.

Timeouts, failover and back-off of a login are the SDK's own, or like Vault Agent's. Thousands of real clients
on one machine would be too slow to overload a node, so requests are prepared, and one event loop sends them.
"""

import asyncio
import random
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from multiprocessing.connection import Connection as Pipe

import uvloop
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from qkms import tls
from qkms.fs.pem import PemText
from qkms.pki.chains import der_to_pem
from qkms.pki.leaf import create_request
from qkms.system import raise_open_files_limit
from qkms.v1 import crypto_pb2, enrol_pb2
from qkms_chaos.bench.clients.pod_calls import Channel, call_grpc, call_vault, connect, encode_call, stay_connected
from qkms_client import Profile
from qkms_client.errors import QkmsError, Unavailable
from qkms_client.transport.identity.login import draw_delay, limit_attempt
from qkms_client.transport.identity.login_attempt import ends_attempt
from qkms_client.transport.identity.login_call import CONNECT_SHARE

DIALS_PER_TURN = 8
"""Keeps the turns of the event loop short, or pods would time out by waiting for each other. Any number may wait
for a node."""
AGENT_TIMEOUT_S = 60.0
AGENT_BACK_OFF_S = (1.0, 300.0)

_RANDOM = random.SystemRandom()


@dataclass(frozen=True)
class PodSettings:
    """What one process simulates: a pod for each token. `profile` has the CA, the endpoints and the timeouts.

    `addresses`: those of Vault's API if `vault` is set, else the enrolment listeners. Pods give up after
    `limit_s`.
    """

    tokens: Sequence[str]
    vault: bool
    addresses: Sequence[str]
    profile: Profile
    key: str
    limit_s: float


@dataclass
class Tally:
    """Seconds from the start until each pod had its credential, and its first ciphertext; failed attempts."""

    logins_s: list[float] = field(default_factory=list)
    calls_s: list[float] = field(default_factory=list)
    failures: Counter[str] = field(default_factory=Counter)


def simulate(plan: PodSettings, pipe: Pipe) -> None:
    """Runs in its own process. Reports that it is ready, awaits the start, sends a Tally, and awaits the end."""
    raise_open_files_limit()
    uvloop.run(_Pods(plan).run(pipe))


class _Pods:
    def __init__(self, plan: PodSettings) -> None:
        self._plan = plan
        self._tally = Tally()
        self._begun = 0.0
        self._tls = tls.client_context([plan.profile.ca], alpn=["http/1.1" if plan.vault else "h2"])
        request = crypto_pb2.EncryptRequest(name=f"keys/{plan.key}", plaintext=b"pod")
        self._encrypt = encode_call("CryptoService/Encrypt", request.SerializeToString())
        self._turn = asyncio.Semaphore(DIALS_PER_TURN)
        self._connected: list[asyncio.Task[None]] = []

    async def run(self, pipe: Pipe) -> None:
        pods = [
            self._start_vault_pod(token) if self._plan.vault else self._prepare(token)
            for token in self._plan.tokens
        ]
        pipe.send(None)
        await asyncio.to_thread(pipe.recv)
        self._begun = time.monotonic()
        with suppress(TimeoutError):
            async with asyncio.timeout(self._plan.limit_s):
                await asyncio.gather(*pods)
        pipe.send(self._tally)
        await asyncio.to_thread(pipe.recv)

    def _prepare(self, token: str) -> Awaitable[None]:
        key, csr = create_request(x509.Name([]), [x509.DNSName("login.invalid")])
        request = enrol_pb2.LoginRequest(token=token, csr=csr.public_bytes(Encoding.DER))
        return self._start_pod(key, encode_call("EnrolService/Login", request.SerializeToString()))

    async def _start_pod(self, key: bytes, login: bytes) -> None:
        profile = self._plan.profile
        channel, body = await self._call("login", self._plan.addresses, self._tls, login)
        channel.close()
        self._tally.logins_s.append(time.monotonic() - self._begun)
        response = enrol_pb2.LoginResponse.FromString(body)
        certificate = PemText(der_to_pem(response.certificate, *response.chain))
        context = tls.client_context([profile.ca], certificate, PemText(key), alpn=["h2"])
        channel, _ = await self._call("first call", list(profile.endpoints.values()), context, self._encrypt)
        self._finish(channel)

    async def _call(
        self, step: str, addresses: Sequence[str], context: tls.Context, call: bytes
    ) -> tuple[Channel, bytes]:
        """Tries until it succeeds, like an application that calls again after the SDK's time limit."""
        failures = 0
        while True:
            timeout_s = limit_attempt(self._plan.profile.attempt_timeout_s, failures)
            for address in _RANDOM.sample(addresses, len(addresses)):
                try:
                    return await self._try(step, address, context, timeout_s, partial(call_grpc, call=call))
                except QkmsError as error:
                    last = error
                if ends_attempt(last):
                    break
            failures += 1
            await asyncio.sleep(draw_delay(last, failures))

    async def _start_vault_pod(self, jwt: str) -> None:
        token = ""
        (wait_s, longest_s) = AGENT_BACK_OFF_S

        async def use(channel: Channel) -> None:
            nonlocal token
            if not token:
                token = (await call_vault(channel, "auth/kubernetes/login", "", jwt=jwt))["auth"]["client_token"]
                self._tally.logins_s.append(time.monotonic() - self._begun)
            await call_vault(channel, f"transit/encrypt/{self._plan.key}", token, plaintext="cG9k")

        while True:
            address = _RANDOM.choice(self._plan.addresses)
            with suppress(QkmsError):
                return self._finish((await self._try("request", address, self._tls, AGENT_TIMEOUT_S, use))[0])
            await asyncio.sleep(wait_s * _RANDOM.uniform(0.75, 1))
            wait_s = min(2 * wait_s, longest_s)

    async def _try[T](
        self,
        step: str,
        address: str,
        context: tls.Context,
        timeout_s: float,
        use: Callable[[Channel], Awaitable[T]],
    ) -> tuple[Channel, T]:
        """Uses a new connection, and closes it if that fails. Raises QkmsError."""
        if context is self._tls:  # first calls come no faster than logins end
            async with self._turn:
                await asyncio.sleep(0)
        try:
            async with asyncio.timeout(timeout_s):
                channel = await connect(address, context, timeout_s * CONNECT_SHARE)
                try:
                    return channel, await use(channel)
                except BaseException:
                    channel.close()
                    raise
        except QkmsError as error:
            failure = error
            problem = error.reason if error.metadata or error.retry_after else error.message
        except (OSError, EOFError) as error:
            problem = "timeout" if isinstance(error, TimeoutError) else "connection closed"
            failure = Unavailable(problem)
        self._tally.failures[f"{step}: {problem}"] += 1
        raise failure

    def _finish(self, channel: Channel) -> None:
        self._tally.calls_s.append(time.monotonic() - self._begun)
        self._connected.append(asyncio.create_task(stay_connected(channel)))
