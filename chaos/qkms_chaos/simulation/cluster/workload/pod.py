"""A service without a certificate, which logs in with its platform's tokens. It lists only one node."""

import asyncio
import json
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from functools import partial
from typing import Any
from uuid import uuid4

import jwt
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.configuration import OPERATOR, get_enrol_address
from qkms_chaos.simulation.cluster.pki import issue
from qkms_chaos.simulation.cluster.runtime.environment import EPOCH_S
from qkms_client import AsyncClient, Login, Profile, QkmsError
from qkms_client.errors import LoginRefused, ProfileInvalid
from qkms_client.transport.failures.status import UNAUTHENTICATED

ISSUER = "platform"
URL = "https://platform.invalid"
AUDIENCE = "qkms"
PRINCIPAL = "spiffe://qkms.dev/service/pod"
LIFETIME_S = 10
"""Of the certificate of a login."""
_YEARS_S = 10**8
"""Further than any clock is stepped."""


class Platform:
    """Issues the tokens of one service account."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._key = Ed25519PrivateKey.from_private_bytes(cluster.runtime.make_rng("platform").randbytes(32))
        self._faults: list[bool] = []

    async def register(self) -> None:
        """Makes it an issuer of the cluster. Raises QkmsError."""
        public = jwt.get_algorithm_by_name("EdDSA").to_jwk(self._key.public_key(), as_dict=True)
        create = partial(
            self._cluster.operator.create_issuer,
            ISSUER,
            url=URL,
            audience=AUDIENCE,
            claims={"sub": ["pod"]},
            principal=PRINCIPAL,
            jwks=json.dumps({"keys": [public]}),
            ttl=timedelta(seconds=LIFETIME_S),
            request_id=uuid4(),
        )
        await self._cluster.retry(create)

    @contextmanager
    def withhold(self, *, is_missing: bool) -> Iterator[None]:
        """During the block, the token is missing, or else has expired."""
        self._faults.append(is_missing)
        try:
            yield
        finally:
            self._faults.remove(is_missing)

    def issue_token(self) -> str:
        """Returns what a pod would find in its token file now."""
        end = EPOCH_S + (-_YEARS_S if self._faults else _YEARS_S)
        claims = {"iss": URL, "aud": AUDIENCE, "sub": "pod", "exp": end}
        return "" if any(self._faults) else jwt.encode(claims, jwt.Key.load(self._key, "EdDSA"))

    def connect(self, *nodes: str, **settings: Any) -> AsyncClient:
        """Creates a client that logs in at these nodes. `settings`: further fields of Profile."""
        login = Login([get_enrol_address(node) for node in nodes], token=self.issue_token)
        profile = Profile(ca=issue(OPERATOR).ca, login=login, **settings)
        return AsyncClient(profile, revision=self._cluster.operator.revision)


class Pod:
    """Checks the invariant `logins-continue`. Create it once `platform` is registered."""

    def __init__(self, cluster: Cluster, platform: Platform) -> None:
        self._cluster = cluster
        node = cluster.runtime.make_rng("pod").choice(cluster.holders).name
        self._client = platform.connect(node)
        self._process = cluster.start_client_process("pod", node)
        self._process.spawn(self._watch())

    async def check(self) -> None:
        """Checks, at a cluster at rest, that the pod logs in and is served if it knows of a present member."""
        cluster = self._cluster
        login = self._client._shared.login
        assert login is not None
        known = self._client.addresses
        if not any(host.name in known for host in cluster.holders):
            return
        before = login.identity
        if not await cluster.wait_until(lambda: login.identity is not before):
            cluster.runtime.breach("logins-continue", f"a pod that knows {sorted(known)} no longer logs in")
        await self._process.spawn(cluster.retry(self._open_watch))
        if cluster.transport.sites["pod"] not in cluster.truth.members:
            cluster.runtime.reach("a pod outlives the node that it lists")

    async def _open_watch(self) -> None:
        """Opens a watch to show that the pod is served. Episodes may deny the use of a key, but never a watch."""
        async with self._client.watch_keys():
            pass

    async def _watch(self) -> None:
        while True:
            try:
                async with self._client.watch_keys(give_up_after=None) as events:
                    async for _ in events:
                        pass
            except QkmsError as error:
                if isinstance(error, LoginRefused | ProfileInvalid) or UNAUTHENTICATED in error.metadata:
                    self._cluster.runtime.breach("logins-continue", f"a pod's watch ended with {error}")
            await asyncio.sleep(1)
