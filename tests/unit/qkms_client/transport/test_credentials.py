"""Clients call only nodes, although others have certificates of the cluster's CA for the same host names."""

import shutil
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest
from cryptography.hazmat.primitives import serialization

from networks.forwarding import forwarding
from qkms.pki.development import Identity
from qkms.v1 import key_pb2
from qkms_client import Client, load_profile
from qkms_client import errors as e
from qkms_dev.cluster.ports import free_ports
from sdk_rigs.either_client import Sdk
from sdk_rigs.scripted_nodes import ScriptedCluster, header

GET = "KeyService/GetKey"


def answer_all(cluster: ScriptedCluster) -> None:
    got = key_pb2.GetKeyResponse(header=header(1), key=key_pb2.Key(name="keys/payments", primary_version=1))
    cluster.on_all(GET, key_pb2.GetKeyRequest, lambda *_: got)


@pytest.mark.parametrize("identity", [Identity("kme", "kme-1"), Identity("service", "payments")])
async def test_a_server_that_is_no_node_gets_no_call(
    cluster: ScriptedCluster, kind: str, identity: Identity, skipped_pauses
) -> None:
    answer_all(cluster)
    for node in cluster.nodes:
        await cluster.serve(node, cluster.authority.issue(identity))
    sdk = Sdk(cluster.profile(timeout_s=1.0), kind)
    with (
        skipped_pauses(),
        pytest.raises(e.Unavailable, match=f"not a node of the cluster.*/{identity.kind}/{identity.name}"),
    ):
        await sdk("get_key", "payments")
    await sdk.close()
    assert cluster.total(GET) == 0


async def test_presenting_a_nodes_certificate_without_its_key_is_not_enough(
    cluster: ScriptedCluster, kind: str, skipped_pauses
) -> None:
    """A man in the middle first lets the client see a real node, and then takes its place."""
    answer_all(cluster)
    await cluster.serve("node-2", cluster.authority.issue(Identity("kme", "kme-1")))
    places = [int(cluster.endpoints[node].split(":")[1]) for node in ("node-1", "node-2")]
    async with forwarding(lambda: places.pop(0) if len(places) > 1 else places[0]) as port:
        sdk = Sdk(replace(cluster.profile(timeout_s=1.0), endpoints={"node-1": f"127.0.0.1:{port}"}), kind)
        with skipped_pauses(), pytest.raises(e.Unavailable):
            await sdk("get_key", "payments")
        await sdk.close()
    assert cluster.total(GET) == 0


async def test_a_node_with_a_renewed_certificate_stays_usable(cluster: ScriptedCluster, sdk: Sdk) -> None:
    answer_all(cluster)
    await sdk("get_key", "payments")
    for node in cluster.nodes:
        begin = datetime.now(UTC) - timedelta(minutes=1)
        await cluster.serve(node, cluster.authority.issue(Identity("node", node), not_before=begin))
    assert (await sdk("get_key", "payments")).primary_version == 1


async def test_a_proxy_is_used_if_the_profile_names_it(
    cluster: ScriptedCluster, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    answer_all(cluster)
    [nobody] = free_ports(1)
    for name in ("http_proxy", "https_proxy", "grpc_proxy"):
        monkeypatch.setenv(name, f"http://127.0.0.1:{nobody}")
    direct = Sdk(cluster.profile(), kind)
    assert (await direct("get_key", "payments")).primary_version == 1
    await direct.close()
    used: list[int] = []
    async with forwarding(lambda: used.append(1) or 0) as port:
        through = Sdk(replace(cluster.profile(), proxy=f"http://127.0.0.1:{port}"), kind)
        assert (await through("get_key", "payments")).primary_version == 1
        await through.close()
    assert len(used) == 2, "the check of the node, and the call"


def copy_profile(cluster, folder):
    """Writes a profile for node-1 with its files beside it, under relative names."""
    folder.mkdir()
    profile = cluster.profile()
    lines = [f"timeout_s = {profile.timeout_s}", f"attempt_timeout_s = {profile.attempt_timeout_s}"]
    for name in ("ca", "certificate", "private_key"):
        shutil.copy(getattr(profile, name), folder / name)
        lines.append(f'{name} = "{name}"')
    lines.append(f'endpoints.node-1 = "{cluster.endpoints["node-1"]}"')
    (folder / "profile.toml").write_text("\n".join(lines))
    return folder / "profile.toml"


async def test_loaded_credentials_outlive_their_files_and_the_working_directory(
    cluster, kind, tmp_path, monkeypatch
):
    answer_all(cluster)
    monkeypatch.setattr("qkms_client.transport.identity.credentials.CHECK_INTERVAL_S", 0)
    folder = copy_profile(cluster, tmp_path / "service").parent
    monkeypatch.chdir(folder)
    sdk = Sdk(load_profile("profile.toml"), kind)
    monkeypatch.chdir("/")
    (folder / "private_key").unlink()
    await sdk("get_key", "payments")
    await cluster.serve("node-1", cluster.authority.issue(Identity("node", "node-1")))
    await sdk("get_key", "payments")
    renewed = cluster.authority.issue(Identity("service", "renewed"))
    for name in ("certificate", "private_key"):
        shutil.copy(getattr(renewed, name), folder / name)
    await sdk("get_key", "payments")
    assert sdk.client._credentials._read_pem()[1] == renewed.certificate.read_bytes()
    await sdk.close()


async def test_files_are_found_beside_a_linked_profile_and_then_beside_its_target(cluster, tmp_path):
    target = copy_profile(cluster, tmp_path / "dotfiles")
    (tmp_path / "profile.toml").symlink_to("dotfiles/profile.toml")
    shutil.copy(target.with_name("ca"), tmp_path / "ca")
    with Client.from_profile(tmp_path / "profile.toml") as kms:
        assert (kms.profile.ca.parent, kms.profile.certificate.parent) == (tmp_path, target.parent)


async def test_a_chain_with_the_ca_first_is_refused_with_the_cure(cluster):
    profile = cluster.profile()
    ca, certificate, _ = profile.read_tls()
    with pytest.raises(e.ProfileInvalid, match="certificate number 2; put that certificate first"):
        Client(replace(profile, certificate=ca + certificate))


@pytest.mark.parametrize("form", ["PKCS8", "TraditionalOpenSSL"])
async def test_a_key_with_a_passphrase_is_refused_with_the_cure(cluster, form):
    profile = cluster.profile()
    encrypted = serialization.load_pem_private_key(profile.read_tls()[2], None).private_bytes(
        serialization.Encoding.PEM,
        getattr(serialization.PrivateFormat, form),
        serialization.BestAvailableEncryption(b"passphrase"),
    )
    profile.private_key.write_bytes(encrypted)
    with pytest.raises(e.ProfileInvalid, match=r"is encrypted; .* openssl pkey"):
        Client(profile)
