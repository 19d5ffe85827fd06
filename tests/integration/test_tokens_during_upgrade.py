"""Tokens, Vault's keys, KMIP and exports while nodes of a0bb15a share the cluster, and afterwards."""

import tomllib
from contextlib import nullcontext
from dataclasses import replace
from datetime import timedelta
from functools import partial
from itertools import product
from pathlib import Path

import hvac
import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.asymmetric.padding import MGF1, OAEP
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from protocols.kmip_requests import fields
from protocols.pykmip import KmipOperationFailure, ProxyKmipClient, SymmetricKey, enums
from protocols.pykmip_wire import Wire, named
from protocols.vault_backups import make_backup
from qkms.crypto.clouds import Cloud
from qkms_client import Client, VersionState, errors, load_profile
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.frontends import write_endpoints_file
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from qkms_node.frontends.kmip.enumerations import Operation
from qkms_node.frontends.kmip.tags import Tag
from qkms_node.ledger.members.cluster_version import SUPPORTED
from real_clusters import released
from real_clusters.make_world import MakeWorld

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.filterwarnings("ignore::DeprecationWarning")]

MINUTE = timedelta(minutes=1)
SERVICE = "spiffe://qkms.dev/service/payments"


def move_keys_with_an_old_node(world, profile):
    """An export for a cloud still works at node-3; moving a key in from Vault has to wait."""
    material = bytes(range(32))
    cloud_key = rsa.generate_private_key(65537, 2048)
    key = world.payments.create_key("for-cloud", exportable=True, skip_initial_version=True)
    staged = world.payments.import_version(key, material)
    world.payments.activate_version(world.payments.validate_version(staged))
    public = cloud_key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    for node, is_old in (("node-1", False), ("node-3", True)):
        with Client(replace(profile, pin_endpoints=True, endpoints={node: profile.endpoints[node]})) as client:
            export = partial(client.export_for_cloud, key, 1, cloud=Cloud.AWS, wrapping_key=public)
            exported = export(may_wrap_locally=True)
            assert exported.wrapped_locally is is_old
            assert cloud_key.decrypt(exported.content, OAEP(MGF1(SHA256()), SHA256(), None)) == material
            with pytest.raises(errors.UpgradeRequired) if is_old else nullcontext():
                export()
            with pytest.raises(errors.UpgradeRequired):
                client.import_vault_backup("moved", make_backup(), timeout=patient(2))


def manage_vault_keys(name, here, there):
    """A key that one node creates and changes is the same at the other, as it was before the upgrade."""
    here = here.secrets.transit
    there = there.secrets.transit
    sealed = here.encrypt_data(name, "AA==", context="AQ==")["data"]["ciphertext"]
    here.encrypt_data(name, "AA==")
    assert there.decrypt_data(name, sealed, context="AQ==")["data"]["plaintext"] == "AA=="
    name += "-signing"
    here.create_key(name, key_type="ecdsa-p256", exportable=True, auto_rotate_period="24h")
    here.rotate_key(name)
    here.update_key_configuration(name, min_decryption_version=2, deletion_allowed=True)
    ours, theirs = (each.read_key(name)["data"] for each in (here, there))
    assert list(ours.pop("keys")) == list(theirs.pop("keys")) == ["2"]
    assert ours == theirs
    assert here.export_key(name, "signing-key")["data"] == there.export_key(name, "signing-key")["data"]
    assert here.list_keys()["data"] == there.list_keys()["data"]


def protect_with_vault(client):
    """Makes ciphertexts, HMACs and signatures; returns the requests that check them."""
    bound = {"context": "AQ==", "associated_data": "Ag=="}
    made = []
    signing = [{}, {"salt_length": "auto"}, {"marshaling_algorithm": "jws"}]
    for kind, verb, field, options in (
        ("aes256-gcm96", "encrypt", "ciphertext", [{}, bound]),
        ("aes256-gcm96", "hmac", "hmac", [{}, {"algorithm": "sha3-384"}, {"hash_algorithm": "sha2-512"}]),
        ("hmac", "hmac", "hmac", [{}]),
        ("ed25519", "sign", "signature", [{}, {"hash_algorithm": "sha2-512"}]),
        ("ecdsa-p384", "sign", "signature", [*signing, {"prehashed": True, "input": "A" * 64}]),
        ("rsa-3072", "sign", "signature", signing[:2]),
    ):
        client.write_data(f"transit/keys/{kind}", data={"type": kind})
        given, check = ("plaintext", "decrypt") if verb == "encrypt" else ("input", "verify")
        for body in ({given: "AA=="} | each for each in options):
            result = client.write_data(f"transit/{verb}/{kind}", data=body)["data"][field]
            made.append((f"transit/{check}/{kind}", body | {field: result}))
    return made


def check_with_vault(client, made):
    for path, body in made:
        assert client.write_data(path, data=body)["data"] in ({"valid": True}, {"plaintext": "AA=="}), (path, body)


def ask_kmip(kmip, node, version, operation, *payload):
    with Wire({"kmip": kmip | {"address": kmip["addresses"][node]}}, version) as wire:
        reason, response = wire.ask(operation, *payload)
    assert reason is None
    return response


def encrypt_over_kmip(kmip, uid):
    """Returns the responses of a new and an old node, with their versions of KMIP."""
    return [
        (version, ask_kmip(kmip, node, version, Operation.ENCRYPT, *request))
        for node, version, iv in product((0, 2), ((1, 2), (1, 4), (2, 0)), (None, bytes(range(12))))
        for request in [fields(unique_identifier=uid, data=b"disk", iv_counter_nonce=iv)]
    ]


def check_decryption_over_kmip(kmip, responses):
    for node, (version, made) in product((0, 2), responses):
        assert ask_kmip(kmip, node, version, Operation.DECRYPT, *made.members()).get(Tag.DATA).value == b"disk"


def test_tokens_and_revoke_work_throughout_an_upgrade(make_world: MakeWorld, tmp_path: Path) -> None:
    python = released.install("a0bb15a")
    commands = {}

    def with_one_old_node(cluster: Cluster) -> None:
        process = cluster.nodes["node-3"]
        commands["new"] = process.command
        process.command = released.command_of(python, process)

    with make_world(prepared=with_one_old_node) as world:
        cluster = world.cluster
        observer = world.observer

        def wait_version(wanted: int) -> None:
            def check() -> None:
                versions = [status.cluster_version for status in observer.statuses().values()]
                if versions != [wanted] * 3:
                    raise NotYet(str(versions))

            wait_for(f"cluster version {wanted}", check, 30)

        observer.wait_root(1)
        wait_version(5)
        path = write_endpoints_file(cluster.layout, cluster.network, cluster.authority, world.operator)
        vault, kmip = (tomllib.loads(path.read_text())[name] for name in ("vault", "kmip"))
        new, _, old = vault["addresses"]

        def connect(address: str, token: str = "") -> hvac.Client:
            files = None if token else (vault["certificate"], vault["private_key"])
            return hvac.Client(address, token, verify=vault["ca"], cert=files)

        def log_in(address: str) -> str:
            return connect(address).adapter.post("/v1/auth/cert/login")["auth"]["client_token"]

        def connect_kmip(node: int = 0) -> ProxyKmipClient:
            (empty := tmp_path / "pykmip.conf").touch()
            host, _, port = kmip["addresses"][node].rpartition(":")
            files = {"ca": kmip["ca"], "cert": kmip["certificate"], "key": kmip["private_key"]}
            return ProxyKmipClient(host, int(port), config_file=str(empty), **files)

        def revoke_over_kmip() -> VersionState:
            with connect_kmip() as client:
                uid = client.create(enums.CryptographicAlgorithm.AES, 256)
                client.activate(uid)
                client.revoke(enums.RevocationReasonCode.SUPERSEDED, uid)
                with pytest.raises(KmipOperationFailure):
                    client.activate(uid)
            return next(iter(world.payments.list_versions(uid))).state

        with connect_kmip() as at_new, connect_kmip(2) as at_old:
            disks = {
                "old": at_old.create(enums.CryptographicAlgorithm.AES, 256, name="old"),
                "new": at_new.register(
                    SymmetricKey(enums.CryptographicAlgorithm.AES, 256, bytes(range(32)), name="new")
                ),
            }
            materials = {name: at_new.get(uid).value for name, uid in disks.items()}
            assert materials == {
                name: at_old.get(*at_old.locate(attributes=[named(name)])).value for name in disks
            }
            at_old.activate(disks["old"])
        observer.wait_agreement()
        encrypted = encrypt_over_kmip(kmip, disks["old"])
        check_decryption_over_kmip(kmip, encrypted)
        periodic = world.operator.create_token(SERVICE, ttl=10 * MINUTE).token
        logins = [log_in(new), log_in(old)]
        for token in (periodic, *logins):
            assert connect(old, token).auth.token.renew_self()["auth"]["lease_duration"] > 500
            assert (
                500
                < connect(new, token).auth.token.renew_self(increment="720h")["auth"]["lease_duration"]
                <= 3_600
            )
        connect(new, logins.pop()).auth.token.revoke_self()
        assert revoke_over_kmip() is VersionState.ACTIVE, "only the label is set"
        profile = load_profile(cluster.layout.profile)
        for node, problem in (("node-1", "needs cluster version 6"), ("node-3", "ignored max_ttl")):
            only = replace(profile, pin_endpoints=True, endpoints={node: profile.endpoints[node]})
            with Client(only) as client, pytest.raises(errors.UpgradeRequired, match=problem):
                client.create_token(SERVICE, ttl=MINUTE, max_ttl=MINUTE, timeout=patient(2))
        move_keys_with_an_old_node(world, profile)
        for name, here, there in (("by-new", new, old), ("by-old", old, new)):
            manage_vault_keys(name, connect(here), connect(there))
        protected = protect_with_vault(connect(old)) + protect_with_vault(connect(new))
        for address in (new, old):
            check_with_vault(connect(address), protected)
        observer.wait_agreement()
        assert MINUTE not in [token.expire_time - token.create_time for token in world.operator.list_tokens()]

        cluster.nodes["node-3"].terminate()
        cluster.nodes["node-3"].command = commands["new"]
        cluster.start_members(["node-3"])
        wait_version(SUPPORTED)
        check_with_vault(connect(new), protected)
        for token in (periodic, *logins):
            assert connect(old, token).auth.token.renew_self()["auth"]["lease_duration"] > 500
            assert connect(old, token).auth.token.lookup_self()["data"]["explicit_max_ttl"] == 0
        assert connect(new, log_in(old)).auth.token.lookup_self()["data"]["explicit_max_ttl"] > 0
        assert revoke_over_kmip() is VersionState.DEACTIVATED
        with pytest.raises(hvac.exceptions.InvalidRequest, match="before cluster version 9"):
            connect(new).secrets.transit.delete_key("by-new-signing")
        with connect_kmip(2) as client:
            for name, uid in disks.items():
                client.modify_attribute(uid, attribute=named(f"{name} disk"))
                assert client.get(*client.locate(attributes=[named(f"{name} disk")])).value == materials[name]
        check_decryption_over_kmip(kmip, encrypted)
        observer.wait_agreement()
