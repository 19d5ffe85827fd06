"""Both clients follow scripted members over real TLS: whom they trust, what they remember, and their profile."""

import asyncio
import errno
import gc
import json
import logging
import os
import pickle
import socket
import subprocess
import sys
import threading
import weakref
from dataclasses import replace

import pytest

from basics.eventually import eventually
from qkms.endpoints import hash_endpoints
from qkms.pki.development import DevelopmentPki, Identity
from qkms.v1 import cluster_pb2, crypto_pb2, key_pb2
from qkms_client import Client, batch, errors, linearizable, load_profile
from qkms_client.transport.calls import following
from qkms_client.transport.members import directory
from qkms_client.transport.members.member_file import list_remembered
from qkms_dev.cluster.waits import patient
from sdk_rigs.either_client import Sdk
from sdk_rigs.profile_files import write_profile
from sdk_rigs.scripted_nodes import header

pytestmark = pytest.mark.slow

LIST = "ClusterService/ListEndpoints"
GET = "KeyService/GetKey"
CREATE = "KeyService/CreateKey"
ENCRYPT = "CryptoService/Encrypt"


class Advertised:
    """What the scripted nodes say. `histories`, `cluster_ids`: by node, where they differ from the default."""

    def __init__(self, cluster):
        self.addresses = dict(cluster.endpoints)
        self.revision = 5
        self.histories = {}
        self.cluster_ids = {}
        self.sites = {}
        for name, node in cluster.nodes.items():
            node.on(LIST, cluster_pb2.ListEndpointsRequest, lambda *_, name=name: self.list_endpoints(name))
            node.on(GET, key_pb2.GetKeyRequest, lambda *_, n=name: key_pb2.GetKeyResponse(**self.describe(n)))
            node.on(
                CREATE, key_pb2.CreateKeyRequest, lambda *_, n=name: key_pb2.CreateKeyResponse(**self.describe(n))
            )

    def make_header(self, name):
        history = self.histories.get(name, 0)
        made = header(history + self.revision, node=name, leader="node-1", term=1 if history else 9)
        made.history = history
        made.endpoints_hash = hash_endpoints(self.addresses)
        return made

    def describe(self, name):
        return {"header": self.make_header(name), "key": key_pb2.Key(name=f"keys/{name}")}

    def list_endpoints(self, name):
        found = [
            cluster_pb2.Endpoint(node_id=node, address=address, holds_root=True, joined=True)
            for node, address in self.addresses.items()
        ]
        for each in found if self.sites else ():
            each.site = self.sites[each.node_id]
            each.site_declared = True
        cluster_id = self.cluster_ids.get(name, "test")
        return cluster_pb2.ListEndpointsResponse(
            header=self.make_header(name), endpoints=found, cluster_id=cluster_id
        )

    def change(self, **addresses):
        self.addresses = {name.replace("_", "-"): address for name, address in addresses.items()}
        self.revision += 1


@pytest.fixture
def advertised(cluster, monkeypatch):
    for runner in ("aio", "sync"):
        monkeypatch.setattr(f"qkms_client.{runner}.runner.TICK_S", 0.02)
    monkeypatch.setattr(following, "SOON_S", 0.05)
    monkeypatch.setattr("qkms_client.transport.base_client.CHECK_INTERVAL_S", 0.0)
    monkeypatch.setattr("qkms_client.transport.dialler.LAST_CALL_S", patient(15))
    return Advertised(cluster)


@pytest.fixture
async def open_sdk(kind):
    opened = []
    yield lambda profile: opened.append(Sdk(profile, kind)) or opened[-1]
    for each in opened:
        await each.close()


def select(cluster, *nodes, **fields):
    return replace(cluster.profile(), endpoints={node: cluster.endpoints[node] for node in nodes}, **fields)


def end_at_once(monkeypatch):
    """Clients are closed before their first round, as those of a command are."""
    for runner in ("aio", "sync"):
        monkeypatch.setattr(f"qkms_client.{runner}.runner.TICK_S", 3_600)


async def find_server(sdk, **options):
    return (await sdk("get_key", "k", **options)).key_id


async def wait_for_nodes(sdk, *nodes):
    await eventually(lambda: set(sdk.client._shared.router.endpoints) == set(nodes))


async def test_a_client_of_one_node_continues_at_a_learned_one(cluster, advertised, open_sdk):
    sdk = open_sdk(select(cluster, "node-1"))
    assert await find_server(sdk) == "node-1"
    await wait_for_nodes(sdk, *cluster.nodes)
    await cluster.stop("node-1")
    assert await find_server(sdk) in ("node-2", "node-3")
    assert sdk.client.endpoints == ("node-1",)


@pytest.mark.parametrize("impostor", ["another node", "a KME", "another CA", "another cluster"])
async def test_only_the_advertised_node_gets_calls(cluster, advertised, open_sdk, impostor, tmp_path):
    match impostor:
        case "another node":
            await cluster.serve("node-2", cluster.authority.issue(Identity("node", "node-7")))
        case "a KME":
            await cluster.serve("node-2", cluster.authority.issue(Identity("kme", "node-2")))
        case "another CA":
            await cluster.serve("node-2", DevelopmentPki(tmp_path / "other").issue(Identity("node", "node-2")))
        case "another cluster":
            advertised.cluster_ids["node-2"] = "other"
            advertised.histories["node-2"] = 1_000
    sdk = open_sdk(select(cluster, "node-1"))
    await find_server(sdk)
    await wait_for_nodes(sdk, "node-1", "node-3")
    for node in ("node-1", "node-3"):
        await cluster.stop(node)
    with pytest.raises(errors.Unavailable):
        await find_server(sdk, timeout=1.0)
    assert sdk.client.history == 0
    assert {path for path, _ in cluster.nodes["node-2"].calls} <= (
        {f"/qkms.v1.{LIST}"} if impostor == "another cluster" else set()
    )


async def test_a_remembered_or_named_member_of_another_cluster_gets_no_calls(
    cluster, advertised, kind, open_sdk, tmp_path, monkeypatch
):
    end_at_once(monkeypatch)
    path = write_profile(select(cluster, "node-1"), tmp_path / "profile.toml")
    advertised.change(node_1=cluster.endpoints["node-1"], node_2=cluster.endpoints["node-2"])
    advertised.cluster_ids["node-2"] = "other"
    first = Sdk(load_profile(path), kind)
    await find_server(first)
    with pytest.raises(errors.Unavailable, match="a node of the cluster other has the address of node-2"):
        await first("seal", "node-2", timeout=patient(1))
    await first.close()
    await cluster.stop("node-1")
    with pytest.raises(errors.Unavailable):
        await open_sdk(load_profile(path))("create_key", "k", timeout=patient(1))
    assert {path for path, _ in cluster.nodes["node-2"].calls} == {f"/qkms.v1.{LIST}"}


async def test_a_member_that_names_its_new_address_is_checked_there_too(
    cluster, advertised, kind, open_sdk, tmp_path, monkeypatch
):
    end_at_once(monkeypatch)
    path = write_profile(select(cluster, "node-1"), tmp_path / "profile.toml")
    advertised.change(node_1=cluster.endpoints["node-1"], node_2=cluster.endpoints["node-2"])
    first = Sdk(load_profile(path), kind)
    await find_server(first)
    await first.close()
    await cluster.stop("node-1")
    await cluster.serve("node-3", cluster.authority.issue(Identity("node", "node-2")))
    advertised.cluster_ids["node-3"] = "other"
    advertised.change(node_1=cluster.endpoints["node-1"], node_2=cluster.endpoints["node-3"])
    with pytest.raises(errors.Unavailable):
        await open_sdk(load_profile(path))("create_key", "k", timeout=patient(1))
    assert cluster.nodes["node-2"].requests(LIST)
    assert not cluster.total(CREATE)


async def test_a_new_address_in_the_profile_gets_no_secret_before_it_has_named_its_site(
    cluster, advertised, open_sdk, tmp_path, monkeypatch
):
    def write(node):
        profile = replace(cluster.profile(), endpoints={"kms": cluster.endpoints[node]})
        path = write_profile(profile, tmp_path / "new.toml")
        path.write_text(f'site = "node-1"\nleave_site = false\npin_endpoints = true\n{path.read_text()}')
        return path.rename(tmp_path / "profile.toml")

    for name, node in cluster.nodes.items():
        listed = advertised.list_endpoints(name)
        for each in listed.endpoints:
            each.site = each.node_id
            each.site_declared = True
        node.on(LIST, cluster_pb2.ListEndpointsRequest, lambda *_, made=listed: made)
        encrypted = crypto_pb2.EncryptResponse(header=advertised.make_header(name))
        node.on(ENCRYPT, crypto_pb2.EncryptRequest, lambda *_, made=encrypted: made)
    end_at_once(monkeypatch)
    sdk = open_sdk(load_profile(write("node-1")))
    await sdk("encrypt", "k", b"secret")
    write("node-2")
    with pytest.raises(errors.Unavailable):
        await sdk("encrypt", "k", b"secret", timeout=patient(1))
    assert not cluster.nodes["node-2"].requests(ENCRYPT)


async def test_a_call_is_retried_if_the_profile_changes_just_after_it_has_connected(
    cluster, advertised, open_sdk, monkeypatch
):
    end_at_once(monkeypatch)
    sdk = open_sdk(select(cluster, "node-1"))
    open_main = sdk.client._open_main

    def open_and_change(node, timeout):
        yield from open_main(node, timeout)
        del sdk.client._open_main
        sdk.client._use_endpoints()

    sdk.client._open_main = open_and_change
    assert await find_server(sdk) == "node-1"


@pytest.mark.parametrize("left", ["another cluster", "damage"])
async def test_a_member_file_from_before_is_corrected(cluster, advertised, kind, tmp_path, monkeypatch, left):
    end_at_once(monkeypatch)
    path = write_profile(select(cluster, "node-1"), tmp_path / "profile.toml")

    async def run():
        sdk = Sdk(load_profile(path), kind)
        await sdk("list_nodes")
        await sdk.close()
        return json.loads(path.with_suffix(".toml.members").read_text())["cluster_id"]

    assert await run() == "test"
    advertised.cluster_ids = dict.fromkeys(cluster.nodes, "new")
    if left == "damage":
        path.with_suffix(".toml.members").write_bytes(b'{"profile": \xff')
    assert await run() == "new"


EXITING = """
import asyncio, contextlib, sys
from qkms_client import AsyncClient

async def main():
    async with AsyncClient.from_profile(sys.argv[1]) as kms:
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(kms.status(), 0.5)

asyncio.run(main())
"""


async def test_the_exit_of_a_program_waits_for_no_silent_address(cluster, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        endpoints = {"node-1": f"127.0.0.1:{silent.getsockname()[1]}"}
        profile = replace(cluster.profile(), endpoints=endpoints, timeout_s=3_600, attempt_timeout_s=3_600)
        command = [sys.executable, "-c", EXITING, write_profile(profile, tmp_path / "profile.toml")]
        await asyncio.to_thread(subprocess.run, command, check=True, timeout=patient(15))


async def test_a_client_continues_if_it_may_no_longer_look_for_its_profile(
    cluster, advertised, open_sdk, tmp_path, monkeypatch
):
    """As in a service that gives up its privileges after the start."""
    path = write_profile(select(cluster, "node-1"), tmp_path / "profile.toml")
    stat = os.stat

    def deny(name, **options):  # File modes would not stop root.
        if str(name) == str(path):
            raise PermissionError(errno.EACCES, "Permission denied")
        return stat(name, **options)

    sdk = open_sdk(load_profile(path))
    monkeypatch.setattr(os, "stat", deny)
    assert await find_server(sdk) == "node-1"


@pytest.mark.parametrize("name", ["node-1", "balancer"])
async def test_a_profile_behind_nat_keeps_its_address_and_never_waits(cluster, advertised, open_sdk, name):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        inside = f"127.0.0.1:{silent.getsockname()[1]}"
        advertised.change(node_1=inside, node_2=inside)
        profile = replace(
            cluster.profile(), endpoints={name: cluster.endpoints["node-1"]}, attempt_timeout_s=3_600
        )
        sdk = open_sdk(profile)
        await find_server(sdk)
        probe, _ = await asyncio.to_thread(silent.accept)
        with probe:  # The probe hangs for an hour.
            assert [await find_server(sdk) for _ in range(300)] == ["node-1"] * 300
            assert sdk.client.addresses[name] == cluster.endpoints["node-1"]
            assert (await sdk("list_nodes")) == [name, "node-2"]
            await sdk.close()


async def test_a_removed_node_gets_no_more_calls(cluster, advertised, open_sdk):
    sdk = open_sdk(cluster.profile())
    sdk.client._shared.router.needs_choice = True
    await find_server(sdk)
    await eventually(lambda: all(node.requests(LIST) for node in cluster.nodes.values()))
    advertised.change(node_3=cluster.endpoints["node-3"])
    await find_server(sdk)
    await wait_for_nodes(sdk, "node-3")
    assert (await sdk("create_key", "k")).key_id == "node-3"


async def test_pinned_profiles_and_older_nodes_cause_no_further_calls(cluster, advertised, open_sdk):
    pinned = open_sdk(select(cluster, "node-2", pin_endpoints=True))
    assert await find_server(pinned) == "node-2"
    older = key_pb2.GetKeyResponse(header=header(node="node-1"))
    cluster.nodes["node-1"].on(GET, key_pb2.GetKeyRequest, lambda *_: older)
    await find_server(open_sdk(select(cluster, "node-1")))
    await asyncio.sleep(0.5)  # many rounds
    assert cluster.total(LIST) == 0
    with pytest.raises(errors.ProfileInvalid, match=r"node-1 is not among node-2$"):
        await pinned("status", "node-1")


async def test_a_short_program_remembers_members_for_its_next_run(
    cluster, advertised, kind, tmp_path, monkeypatch
):
    end_at_once(monkeypatch)
    path = write_profile(select(cluster, "node-1"), tmp_path / "profile.toml")
    first = cluster.endpoints["node-1"]

    async def run():
        sdk = Sdk(load_profile(path), kind)
        try:
            return await find_server(sdk, timeout=patient(5))
        finally:
            await sdk.close()

    advertised.change(node_1=first)
    assert (await run(), cluster.total(LIST), list(tmp_path.glob("*.members"))) == ("node-1", 0, [])
    advertised.change(node_1=first, node_2=cluster.endpoints["node-2"])
    assert [await run(), await run(), cluster.total(LIST)] == ["node-1", "node-1", 1]
    await cluster.stop("node-1")
    advertised.change(node_2=cluster.endpoints["node-2"])
    assert await run() == "node-2"
    assert list_remembered(load_profile(path)) == advertised.addresses  # for renewals and new profiles

    # Other endpoints may be those of another cluster.
    write_profile(replace(cluster.profile(), endpoints={"elsewhere": first}), path)
    assert list(Client.from_profile(path).addresses) == ["elsewhere"]


async def test_the_first_connection_does_not_wait_for_a_silent_node(cluster, advertised, open_sdk, monkeypatch):
    end_at_once(monkeypatch)
    for runner in ("aio", "sync"):
        monkeypatch.setattr(f"qkms_client.{runner}.runner.HEAD_START_S", 0.01)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        endpoints = {"node-1": f"127.0.0.1:{silent.getsockname()[1]}", "node-2": cluster.endpoints["node-2"]}
        sdk = open_sdk(replace(cluster.profile(), endpoints=endpoints, timeout_s=3_600, attempt_timeout_s=3_600))
        assert await find_server(sdk) == "node-2"


@pytest.mark.parametrize("pinned", [False, True])
async def test_a_running_client_rereads_its_profile(cluster, advertised, open_sdk, tmp_path, caplog, pinned):
    def write(node, **fields):
        path = write_profile(select(cluster, node, **fields), tmp_path / "new.toml")
        path.write_text(f"pin_endpoints = {str(pinned).lower()}\n{path.read_text()}")
        return path.rename(tmp_path / "profile.toml")

    advertised.change(node_1=cluster.endpoints["node-1"])
    path = write("node-1")
    sdk = open_sdk(replace(load_profile(path), timeout_s=99))
    assert await find_server(sdk) == "node-1"

    path.write_text("[endpoints")
    with caplog.at_level(logging.WARNING):
        assert [await find_server(sdk), await find_server(sdk)] == ["node-1", "node-1"]
    assert (
        sum("keeps its earlier profile" in message and "not TOML" in message for message in caplog.messages) == 1
    )

    await cluster.stop("node-1")
    advertised.change(node_3=cluster.endpoints["node-3"])
    encrypted = crypto_pb2.EncryptResponse(header=advertised.make_header("node-3"), version=7)
    cluster.nodes["node-3"].on("CryptoService/Encrypt", crypto_pb2.EncryptRequest, lambda *_: encrypted)
    calling = asyncio.gather(find_server(sdk), sdk("batch", [batch.encrypt("k", b"")]))
    await asyncio.sleep(0.1)  # Both are in progress when the profile changes.
    other = cluster.authority.issue(Identity("service", "other"))
    write("node-3", certificate=other.certificate, private_key=other.private_key, attempt_timeout_s=77)
    server, [result] = await calling
    assert (server, result.version) == ("node-3", 7)
    assert (sdk.client.endpoints, sdk.client.principal) == (("node-3",), "spiffe://qkms.dev/service/other")
    assert sdk.client.principal in cluster.nodes["node-3"].peers
    assert (sdk.client.profile.timeout_s, sdk.client.profile.attempt_timeout_s) == (99, 77)


@pytest.mark.parametrize("pinned", [False, True])
async def test_a_client_never_returns_to_an_earlier_history(cluster, advertised, open_sdk, monkeypatch, pinned):
    end_at_once(monkeypatch)
    sdk = open_sdk(select(cluster, "node-1", "node-2", pin_endpoints=pinned))
    assert await find_server(sdk) == "node-1"
    advertised.histories["node-2"] = 1_000  # It has continued alone, and node-1 runs on.
    material = cluster.authority.issue(Identity("node", "node-1"))
    await cluster.stop("node-1")
    assert (await find_server(sdk), sdk.client.history) == ("node-2", 1_000)
    assert sdk.client._shared.router._term == 1
    await cluster.serve("node-1", material)
    await cluster.stop("node-2")
    with pytest.raises(errors.Retryable):
        await sdk("create_key", "k", timeout=patient(1))
    assert cluster.nodes["node-1"].requests(LIST)
    assert cluster.total(CREATE) == 0
    with pytest.raises(errors.RevisionNotReached if pinned else errors.Unavailable):
        await find_server(sdk, consistency=linearizable(), timeout=patient(0.5))


@pytest.mark.parametrize("leave_site", [False, True])
async def test_a_client_returns_to_its_site_soon_after_that_has_joined_a_new_history(
    cluster, advertised, open_sdk, monkeypatch, leave_site
):
    monkeypatch.setattr(following, "RETRY_S", (3_600, 3_600))  # as after many failed measurements
    advertised.sites = {"node-1": "east", "node-2": "west", "node-3": "west"}
    sdk = open_sdk(select(cluster, "node-1", "node-2", site="east", leave_site=leave_site))
    await find_server(sdk)
    await wait_for_nodes(sdk, "node-1", "node-2")
    advertised.histories |= {"node-2": 1_000, "node-3": 1_000}  # West has continued alone, and node-1 runs on.
    shared = sdk.client._shared
    shared.saw("node-2", advertised.make_header("node-2"))
    await eventually(lambda: shared.nodes["node-1"].is_outdated and shared.nodes["node-1"].measurement.repeats)
    advertised.histories["node-1"] = 1_000
    encrypted = crypto_pb2.EncryptResponse(header=advertised.make_header("node-1"))
    cluster.nodes["node-1"].on(ENCRYPT, crypto_pb2.EncryptRequest, lambda *_: encrypted)
    await eventually(lambda: "node-1" in shared.router.endpoints)
    await sdk("encrypt", "k", b"secret")
    assert len(cluster.nodes["node-1"].requests(ENCRYPT)) == 1


async def test_a_pickled_client_knows_the_members(cluster, advertised, open_sdk):
    sdk = open_sdk(select(cluster, "node-1"))
    await find_server(sdk)
    await wait_for_nodes(sdk, *cluster.nodes)
    await cluster.stop("node-1")
    copy = open_sdk(select(cluster, "node-1"))
    copy.client = pickle.loads(pickle.dumps(sdk.client))  # noqa: S301
    assert await find_server(copy) in ("node-2", "node-3")


async def test_forked_workers_draw_nodes_of_their_own(cluster, advertised, monkeypatch):
    monkeypatch.setattr(directory, "NEAR_S", 3_600)
    sdk = Sdk(cluster.profile(), "Client")
    sdk.client._shared.router.needs_choice = True
    await find_server(sdk)
    await eventually(lambda: sdk.client._shared.router._near == 3)
    await sdk.close()
    state = sdk.client._shared.spread.getstate()
    preferred = set()
    for _ in range(50):
        sdk.client._shared.spread.setstate(state)  # as each child inherits it
        sdk.client._reset_after_fork()
        preferred.add(sdk.client._shared.router.endpoints[0])
    assert preferred == set(cluster.nodes)


async def test_following_does_not_keep_a_forgotten_client_alive(cluster, advertised, kind):
    before = set(threading.enumerate())
    sdk = Sdk(select(cluster, "node-1"), kind)
    await find_server(sdk)
    await wait_for_nodes(sdk, *cluster.nodes)
    client = weakref.ref(sdk.client)
    del sdk
    await eventually(lambda: gc.collect() >= 0 and client() is None)
    await eventually(lambda: not any(t.name == "qkms-following" for t in set(threading.enumerate()) - before))


def test_a_profile_from_a_pipe_is_read_once(tmp_path):
    reader, writer = os.pipe()
    os.write(writer, b'ca = "a"\ncertificate = "b"\nprivate_key = "c"\nendpoints = { n = "h:1" }')
    os.close(writer)
    profile = load_profile(f"/dev/fd/{reader}")
    os.close(reader)
    assert (profile._source, profile.find_members_file()) == (None, None)


@pytest.mark.parametrize("line", ['pin_endpoints = "yes"', "members_file = 3", 'members_file = ""'])
def test_a_wrong_field_is_named(tmp_path, line):
    path = tmp_path / "profile.toml"
    path.write_text(f'{line}\nca = "a"\ncertificate = "b"\nprivate_key = "c"\nendpoints = {{ n = "h:1" }}')
    with pytest.raises(errors.ProfileInvalid, match=line.split()[0]):
        load_profile(path)


async def test_a_batch_is_the_first_call_to_a_remembered_member(
    cluster, advertised, open_sdk, tmp_path, monkeypatch
):
    end_at_once(monkeypatch)
    path = write_profile(select(cluster, "node-1"), tmp_path / "profile.toml")
    advertised.change(node_1=cluster.endpoints["node-1"], node_2=cluster.endpoints["node-2"])
    first = open_sdk(load_profile(path))
    await find_server(first)
    await first.close()
    await cluster.stop("node-1")
    header = advertised.make_header("node-2")
    answer = crypto_pb2.CryptoAnswer(encrypt=crypto_pb2.EncryptResponse(header=header, version=7))
    parts = [{"positions": [at], "answer": answer, "lists": {"ciphertext": [b""]}} for at in range(2)]
    response = crypto_pb2.BatchResponse(header=header, answers=[{"listed": {"parts": parts}}])
    cluster.nodes["node-2"].on("CryptoService/Batch", crypto_pb2.BatchRequest, lambda *_: response)
    results = await open_sdk(load_profile(path))("batch", [batch.encrypt("k", b"")] * 2)
    assert [result.version for result in results] == [7, 7]
