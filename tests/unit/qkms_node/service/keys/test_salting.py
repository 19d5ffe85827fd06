"""No file of a node confirms a guess of imported material, and copies are still recognized."""

import io
from base64 import b64decode
from contextlib import asynccontextmanager
from datetime import timedelta

import pytest
from msgspec.structs import replace

from basics.eventually import eventually
from one_node.recorded import unpack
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
from qkms_node.ledger.store.snapshot import restore, snapshot
from qkms_node.service.ledger import proposer

pytestmark = [pytest.mark.node, pytest.mark.slow]


@pytest.fixture
async def node(tmp_path):
    async with frontend_node(tmp_path) as started:
        yield started


@asynccontextmanager
async def upgrade(folder, recorded):
    """Starts a node on the data of a cluster of 0.4.0, and waits until it has salted everything."""
    async with frontend_node(folder, ledger=recorded.ledger) as node:
        await wait_for_salts(node)
        yield node


def read(node, find):
    with node.node.machine.view() as state:
        return find(state)


async def wait_for(node, condition):
    async def holds():
        return read(node, condition)

    await eventually(holds)


async def wait_for_salts(node):
    await wait_for(node, lambda s: not (s.versions.counts["unsalted"] or s.compromises.counts["unsalted"]))


def is_confirmed(node, *guess):
    return confirms(node.node.ledger(), *guess)


def confirms(chunks, key_id, number, material):
    """Whether a snapshot, with its audit, events and remembered requests, confirms this guess."""
    guess = VersionSecret(material)
    ledger = b"".join(chunks)
    check = check_value(guess, key_id, number)
    version = restore(chunks).versions.get((key_id, number))
    origin = version and version.origin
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


async def test_upgrade_salts_what_is_there_and_keeps_it_usable(tmp_path):
    old = unpack("unsalted_imports", tmp_path)
    password = bytes(decode_material("SECRET_DATA", b"hunter2", None).reveal())
    guesses = [("password", 2, password), *(("orders", n, secret(n)) for n in (1, 2, 3))]
    assert all(confirms(old.ledger, *guess) for guess in guesses), "nodes of 0.4.0 know only this form"

    async with upgrade(tmp_path, old) as node:
        assert not any(is_confirmed(node, *guess) for guess in guesses)
        assert (await node.admin.export_version("password", 2)).material == b"hunter2"
        assert await node.transit("hmac/orders", input=text(b"data")) == old.facts["mac"]
        assert (
            b64decode((await node.transit("decrypt/orders", ciphertext=encrypt(2, b"old")))["plaintext"]) == b"old"
        )
        assert (await node.admin.import_vault_backup("orders", make_backup(3))).already_imported


async def check_mark(node):
    assert not is_confirmed(node, "orders", 1, secret(1))
    await rotate_root(node)
    assert "VERSION_COMPROMISED" in await post(node, "restore", 400, backup=make_backup(1))
    await post(node, "restore", backup=make_backup(1, source="other"))


async def test_mark_of_an_erased_key_confirms_no_guess_but_knows_its_material(node):
    await post(node, "restore", backup=make_backup(1))
    await node.admin.compromise_version("orders", 1, reason="leaked")
    await erase(node, "orders")
    await wait_for_salts(node)
    await check_mark(node)


async def test_upgrade_salts_the_mark_of_an_erased_key(tmp_path):
    old = unpack("unsalted_mark", tmp_path)
    assert confirms(old.ledger, "orders", 1, secret(1))
    async with upgrade(tmp_path, old) as node:
        await wait_for(node, lambda state: state.active_epoch == 2)  # the recorded root is overdue
        await check_mark(node)


async def test_generated_key_inherits_the_compromise_of_its_salted_copy(node):
    await node.transit("keys/k", exportable=True, allow_plaintext_backup=True)
    await post(node, "restore", **await node.transit("backup/k", method="GET"), force=True)
    await wait_for_salts(node)
    await node.admin.compromise_version("k", 1, reason="leaked")
    await node.transit("keys/k/config", deletion_allowed=True)
    await post(node, "keys/k", method="DELETE")
    await post(node, f"deleted-keys/{(await node.transit('deleted-keys', method='LIST'))['keys'][0]}/recover")
    assert "VERSION_COMPROMISED" in await post(node, "encrypt/k", 400, plaintext=text(b"data"))


async def test_lease_is_renewed_across_the_salting(tmp_path):
    old = unpack("unsalted_imports", tmp_path)
    held = old.facts["leased"]
    async with upgrade(tmp_path, old) as node:
        lease = crypto_pb2_grpc.CryptoServiceStub(node.crypto).LeaseKey
        renewed = await lease(crypto_pb2.LeaseKeyRequest(name="keys/data", held=True, check_value=held))
    assert renewed.check_value != held


async def test_versions_of_an_old_backup_are_recognized_and_come_back_salted(tmp_path):
    old = unpack("unsalted_backup", tmp_path)
    async with upgrade(tmp_path, old) as node:
        await node.transit("keys/orders/config", deletion_allowed=True)
        await node.admin.destroy_version("orders", 1, grace=timedelta())
        await wait_for(node, lambda state: not state.versions["orders", 1].wrapped)

        file = io.BytesIO(old.facts["backup"])
        passphrase = old.facts["passphrase"]
        await node.admin.recover_versions(
            file, "node-1", ["orders"], passphrase=passphrase, replace_destroyed=True
        )
        assert not is_confirmed(node, "orders", 1, secret(1))
        await node.admin.enable_version("orders", 1)
        assert await node.transit("hmac/orders", input=text(b"data"), key_version=1) == old.facts["mac"]


async def test_a_restore_salts_an_old_backup_before_it_writes_to_a_disk(node, tmp_path, monkeypatch):
    entries = []
    encode = proposer.encode_command
    monkeypatch.setattr(proposer, "encode_command", lambda each: entries.append(encode(each)) or entries[-1])
    old = unpack("unsalted_backup", tmp_path / "old")
    unsalted = restore(old.ledger).versions["orders", 1].check_value
    await node.admin.restore_backup(
        io.BytesIO(old.facts["backup"]), "node-1", passphrase=old.facts["passphrase"], revoke_lost_cas=False
    )
    written = b"".join(entries)
    assert read(node, lambda state: state.versions["orders", 1].check_value) in written
    assert unsalted not in written
    assert await node.transit("hmac/orders", input=text(b"data"), key_version=1) == old.facts["mac"]


async def test_damaged_version_holds_up_no_other(tmp_path):
    state = restore(unpack("unsalted_backup", tmp_path).ledger)
    state.versions["orders", 1] = replace(state.versions["orders", 1], wrapped=bytes(60))
    async with frontend_node(tmp_path, ledger=list(snapshot(state))) as node:
        await wait_for(node, lambda state: not state.versions["orders", 2].confirms_guesses)
        with pytest.raises(errors.KeyExists, match="is another one"):
            await node.admin.import_vault_backup("orders", make_backup(2, source="other"))
