"""No file of a node confirms a guess of imported material, and copies are still recognized."""

import io
from base64 import b64decode
from datetime import timedelta

import pytest
from msgspec.structs import replace

from basics.eventually import eventually
from protocols.frontend_node import frontend_node
from protocols.kmip_requests import Number, Session, key_block
from protocols.vault_backups import encrypt, make_backup, secret, text
from qkms.v1 import crypto_pb2, crypto_pb2_grpc
from qkms_client import errors
from qkms_node.frontends.kmip.enumerations import ObjectType
from qkms_node.keys.errors import WrapRejected
from qkms_node.keys.hierarchy.importing import decode_material
from qkms_node.keys.hierarchy.version import check_value
from qkms_node.keys.origin import unwrap_hmac_key
from qkms_node.keys.secret import VersionSecret
from qkms_node.ledger.members.cluster_version import RELEASE_0_4, RELEASE_0_5, cluster_version
from qkms_node.service.cluster import versions

pytestmark = [pytest.mark.node, pytest.mark.slow]

PASSPHRASE = b"of the backup, long enough"


@pytest.fixture
async def old(tmp_path, monkeypatch):
    """A node whose cluster has the version of 0.4.0 until `upgrade`."""
    monkeypatch.setattr(versions, "SUPPORTED", RELEASE_0_4)
    async with frontend_node(tmp_path) as started:
        await wait_for(started, lambda state: cluster_version(state) == RELEASE_0_4)
        yield started


@pytest.fixture
async def node(old):
    await upgrade(old)
    return old


def read(node, find):
    with node.node.machine.view() as state:
        return find(state)


async def wait_for(node, condition):
    async def holds():
        return read(node, condition)

    await eventually(holds)


async def upgrade(node):
    versions.SUPPORTED = RELEASE_0_5  # the fixture undoes it
    await wait_for(node, lambda state: cluster_version(state) == RELEASE_0_5)
    await wait_for(node, lambda s: not (s.versions.counts["unsalted"] or s.compromises.counts["unsalted"]))


def is_confirmed(node, key_id, number, material):
    """Whether the ledger, with its audit, events and remembered requests, confirms this guess."""
    guess = VersionSecret(material)
    ledger = b"".join(node.node.ledger())
    check = check_value(guess, key_id, number)
    origin = read(node, lambda state: (key_id, number) in state.versions and state.versions[key_id, number].origin)
    try:
        has_tag = bool(origin and origin.hmac_key and unwrap_hmac_key(guess, origin.hmac_key))
    except WrapRejected:
        has_tag = False
    return has_tag or check in ledger or check.hex().encode() in ledger


async def post(node, path, status=204, **body):
    response = await node.vault(f"transit/{path}", **body)
    assert response.status_code == status, response.text
    return response.text


async def erase(node, name):
    await node.transit(f"keys/{name}/config", deletion_allowed=True)
    await post(node, f"keys/{name}", method="DELETE")
    for deleted in (await node.transit("deleted-keys", method="LIST"))["keys"]:
        await post(node, f"deleted-keys/{deleted}", method="DELETE")


async def rotate_root(node):
    """Returns once the old root is destroyed."""
    epoch = read(node, lambda state: state.active_epoch)
    await node.admin.rotate_root()
    await wait_for(node, lambda state: state.roots[epoch].state.name == "DESTROYED")


async def import_password(node, key_id):
    await node.admin.create_key(key_id, algorithm="SECRET_DATA", exportable=True)
    await node.admin.import_version(key_id, b"hunter2")
    await node.admin.validate_version(key_id, 2)
    await node.admin.activate_version(key_id, 2, immediately=True)
    return bytes(decode_material("SECRET_DATA", b"hunter2", None).reveal())


async def test_new_imports_confirm_no_guess(node):
    password = await import_password(node, "password")
    kmip = Session(node.kmip)
    content = {"secret_data_type": Number(1), "key_block": key_block(b"hunter2")}
    uid = await kmip.register(ObjectType.SECRET_DATA, content)
    assert not is_confirmed(node, "password", 2, password)
    assert not is_confirmed(node, uid, 1, password)
    await node.admin.import_vault_backup("orders", make_backup())
    assert not is_confirmed(node, "orders", 1, secret(1))
    await rotate_root(node)
    assert await kmip.get(uid) == b"hunter2"
    assert (await node.admin.export_version("password", 2)).material == b"hunter2"


async def test_upgrade_salts_what_is_there_and_keeps_it_usable(old):
    password = await import_password(old, "password")
    await post(old, "restore", backup=make_backup(3))
    await old.transit("keys/orders/config", deletion_allowed=True)
    await old.admin.destroy_version("orders", 1, grace=timedelta())
    await wait_for(old, lambda state: not state.versions["orders", 1].wrapped)
    mac = await old.transit("hmac/orders", input=text(b"data"))
    guesses = [("password", 2, password), *(("orders", n, secret(n)) for n in (1, 2, 3))]
    assert all(is_confirmed(old, *guess) for guess in guesses), "nodes of 0.4.0 know only this form"

    await upgrade(old)
    assert not any(is_confirmed(old, *guess) for guess in guesses)
    assert (await old.admin.export_version("password", 2)).material == b"hunter2"
    assert await old.transit("hmac/orders", input=text(b"data")) == mac
    assert b64decode((await old.transit("decrypt/orders", ciphertext=encrypt(2, b"old")))["plaintext"]) == b"old"
    assert (await old.admin.import_vault_backup("orders", make_backup(3))).already_imported


@pytest.mark.parametrize("is_erased_before", [False, True])
async def test_mark_of_an_erased_key_confirms_no_guess_but_knows_its_material(old, is_erased_before):
    if not is_erased_before:
        await upgrade(old)
    await post(old, "restore", backup=make_backup(1))
    await old.admin.compromise_version("orders", 1, reason="leaked")
    await erase(old, "orders")
    await upgrade(old)
    assert not is_confirmed(old, "orders", 1, secret(1))
    await rotate_root(old)
    assert "VERSION_COMPROMISED" in await post(old, "restore", 400, backup=make_backup(1))
    await post(old, "restore", backup=make_backup(1, source="other"))


async def test_generated_key_inherits_the_compromise_of_its_salted_copy(node):
    await node.transit("keys/k", exportable=True, allow_plaintext_backup=True)
    await post(node, "restore", **await node.transit("backup/k", method="GET"), force=True)
    await upgrade(node)
    await node.admin.compromise_version("k", 1, reason="leaked")
    await node.transit("keys/k/config", deletion_allowed=True)
    await post(node, "keys/k", method="DELETE")
    await post(node, f"deleted-keys/{(await node.transit('deleted-keys', method='LIST'))['keys'][0]}/recover")
    assert "VERSION_COMPROMISED" in await post(node, "encrypt/k", 400, plaintext=text(b"data"))


async def test_lease_is_renewed_across_the_salting(old):
    await old.admin.create_key("data", allow_leases=True)
    await old.admin.import_version("data", secret(1))
    await old.admin.validate_version("data", 2)
    await old.admin.activate_version("data", 2, immediately=True)
    lease = crypto_pb2_grpc.CryptoServiceStub(old.crypto).LeaseKey
    held = (await lease(crypto_pb2.LeaseKeyRequest(name="keys/data"))).check_value
    await upgrade(old)
    renewed = await lease(crypto_pb2.LeaseKeyRequest(name="keys/data", held=True, check_value=held))
    assert renewed.check_value != held


async def test_versions_of_an_old_backup_are_recognized_and_come_back_salted(old):
    await post(old, "restore", backup=make_backup(2))
    mac = await old.transit("hmac/orders", input=text(b"data"), key_version=1)
    file = io.BytesIO()
    await old.admin.save_backup(file.write, passphrase=PASSPHRASE, argon2_memory_kib=8_192)
    await upgrade(old)
    await old.transit("keys/orders/config", deletion_allowed=True)
    await old.admin.destroy_version("orders", 1, grace=timedelta())
    await wait_for(old, lambda state: not state.versions["orders", 1].wrapped)

    file.seek(0)
    await old.admin.recover_versions(file, "node-1", ["orders"], passphrase=PASSPHRASE, replace_destroyed=True)
    assert not is_confirmed(old, "orders", 1, secret(1))
    await old.admin.enable_version("orders", 1)
    assert await old.transit("hmac/orders", input=text(b"data"), key_version=1) == mac


async def test_damaged_version_holds_up_no_other(old):
    await post(old, "restore", backup=make_backup(2))
    with old.node.machine.view() as state:
        state.versions["orders", 1] = replace(state.versions["orders", 1], wrapped=bytes(60))
    versions.SUPPORTED = RELEASE_0_5
    await wait_for(old, lambda state: not state.versions["orders", 2].confirms_guesses)
    with pytest.raises(errors.KeyExists, match="is another one"):
        await old.admin.import_vault_backup("orders", make_backup(2, source="other"))
