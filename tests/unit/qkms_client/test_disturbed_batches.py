"""Random batches have the results of single calls, whatever happens between two of their messages.

The client reaches a real node through relays, each of which stands for a member that can die.
"""

import asyncio
from contextlib import AsyncExitStack
from itertools import count
from random import Random

import pytest
import tomli_w

from foreign_keys.issuers import Issuer, login_node
from networks.forwarding import forwarding
from one_node.local_node import ALICE
from one_node.signing_node import renew
from qkms.addresses import split_address
from qkms.pki.development import Identity
from qkms_client import AsyncClient, RateLimit, Rule, batch, load_profile
from qkms_client.errors import QkmsError
from qkms_client.flows.crypto import batch as flows
from qkms_client.flows.crypto import item_lists
from qkms_client.transport.flow import Pause, Receive, Send
from qkms_dev.cluster.waits import patient
from qkms_node.config import sections
from sdk_rigs.either_client import Sdk

pytestmark = [pytest.mark.node, pytest.mark.slow]

MESSAGE_CALLS = 8
MESSAGES = 4


class Service:
    """A service's profile, and the events that can disturb its calls. Each gets the node of the next message."""

    def __init__(self, served, folder, stack):
        self.node = served.node
        self.admin = served.admin
        self.path = folder / "profile.toml"
        self._stack = stack
        self._relays = {}
        self._numbers = count(1)
        own = self.node.profile(Identity("service", "shop"))
        self._fields = {name: str(getattr(own, name)) for name in ("ca", "certificate", "private_key")}
        self._fields |= {"timeout_s": patient(30), "attempt_timeout_s": patient(15), "endpoints": {}}

    async def use_login(self):
        issuer = Issuer()
        await self.admin.create_issuer("ci", **issuer.settings())
        self.path.with_name("token").write_text(issuer.token())
        del self._fields["certificate"], self._fields["private_key"]
        self._fields["login"] = {"addresses": [self.node.config.enrol.listen], "token_file": "token"}

    async def add_endpoint(self, _=None):
        name = f"endpoint-{next(self._numbers)}"
        relay = self._relays[name] = await self._stack.enter_async_context(AsyncExitStack())
        port = await relay.enter_async_context(forwarding(lambda: split_address(self.node.address)[1]))
        self._fields["endpoints"][name] = f"127.0.0.1:{port}"
        new = self.path.with_suffix(".new")
        new.write_text(tomli_w.dumps(self._fields))
        new.replace(self.path)

    async def replace_endpoints(self, _):
        self._fields["endpoints"].clear()
        await self.add_endpoint()
        await self.add_endpoint()

    async def renew_certificate(self, _):
        await renew(load_profile(self.path))

    async def revoke_login(self, _):
        await self.admin.update_issuer("ci", revoke_logins=True)

    async def limit_rate(self, _):
        await self.admin.update_policy("shop", [Rule(("crypto.*",), keys=("*",), rate_limit=RateLimit(6_000, 6))])

    async def kill_node(self, endpoint):
        await self._relays[endpoint].aclose()


@pytest.fixture
async def service(tmp_path, monkeypatch):
    monkeypatch.setattr(flows, "MAX_BATCH_CALLS", MESSAGE_CALLS)
    monkeypatch.setattr(item_lists, "MAX_BATCH_ITEMS", MESSAGE_CALLS)
    for module in ("base_client", "identity.credentials"):
        monkeypatch.setattr(f"qkms_client.transport.{module}.CHECK_INTERVAL_S", 0.0)
    rules = (sections.Rule((ALICE.uri,), ("*",), keys=("*",)),)
    async with login_node(tmp_path, rules=rules) as served, AsyncExitStack() as stack:
        await served.admin.create_key("cards")
        await served.admin.create_key("tags", algorithm="HMAC_SHA256")
        await served.admin.create_policy("shop", [Rule(("crypto.*",), keys=("*",))])
        await served.admin.create_role("shop", principals=["*"], policies=["shop"])
        yield Service(served, tmp_path, stack)


async def draw_calls(admin, dice):
    """Returns runs of like calls, of which some fail. Each is the name of a method, a key and its data."""
    calls = []
    method = "decrypt"
    for number in range(MESSAGES * MESSAGE_CALLS):
        method = dice.choice(["encrypt", "decrypt", "mac"]) if dice.random() < 0.15 else method
        key = "missing" if dice.random() < 0.15 else "tags" if method == "mac" else "cards"
        data = b"%d" % number
        if method == "decrypt":
            data = (await admin.encrypt("cards", data)).ciphertext + b"!" * (dice.random() < 0.3)
        calls.append((method, key, data))
    return calls


async def call_alone(client, method, *arguments):
    try:
        return await getattr(client, method)(*arguments)
    except QkmsError as error:
        return error


async def describe(admin, result):
    """Returns what must be equal in two results of the same call."""
    if isinstance(result, QkmsError):
        return result.reason
    if hasattr(result, "ciphertext"):
        result = await admin.decrypt("cards", result)
    return result.mac if hasattr(result, "mac") else result.plaintext


def disturb_before(client, number, disturb):
    """Runs `disturb` before the client sends that message. Returns the list of its messages."""
    perform = client._perform
    loop = asyncio.get_running_loop()
    messages = []

    def is_due(step):
        if not (isinstance(step, Send) and step.method.name == "Batch"):
            return False
        messages.append(step)
        return len(messages) == number + 1

    async def perform_async(step, stream):
        if is_due(step):
            await disturb(step.endpoint)
        return await perform(step, stream)

    def perform_blocking(step, stream):
        if is_due(step):
            asyncio.run_coroutine_threadsafe(disturb(step.endpoint), loop).result()
        return perform(step, stream)

    client._perform = perform_async if isinstance(client, AsyncClient) else perform_blocking
    return messages


@pytest.mark.parametrize("seeds", [range(3), pytest.param(range(3, 30), marks=pytest.mark.soak)])
@pytest.mark.parametrize(
    "event", ["add_endpoint", "replace_endpoints", "renew_certificate", "revoke_login", "limit_rate", "kill_node"]
)
async def test_a_disturbed_batch_has_the_results_of_single_calls(service, kind, event, seeds):
    admin = service.admin
    if event == "revoke_login":
        await service.use_login()
    for seed in seeds:
        await admin.update_policy("shop", [Rule(("crypto.*",), keys=("*",))])
        await service.replace_endpoints(None)
        calls = await draw_calls(admin, Random(seed))
        singles = [await call_alone(admin, *each) for each in calls]
        sdk = Sdk(load_profile(service.path), kind)
        messages = disturb_before(sdk.client, seed % MESSAGES, getattr(service, event))
        try:
            results = await sdk("batch", [getattr(batch, method)(*arguments) for method, *arguments in calls])
        finally:
            await sdk.close()
        assert len(messages) >= MESSAGES
        assert None not in results
        assert [await describe(admin, each) for each in results] == [
            await describe(admin, each) for each in singles
        ]


async def test_every_runner_raises_at_a_step_that_it_does_not_know(sdk):
    def flow(step):
        yield Pause(0)
        yield step

    with pytest.raises(TypeError, match="cannot perform the step Receive"):
        await sdk("_run", flows.run([flow(Receive())]))
    with pytest.raises(AssertionError, match="a new step"):
        await sdk("_run", flow("a new step"))
