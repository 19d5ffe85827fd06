"""KMIP objects that other protocols rotate: refused, and harmless where release 0.3.0 has allowed it."""

from base64 import b64encode

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from one_node.recorded import unpack
from protocols.frontend_node import frontend_node
from protocols.kmip_node import attribute
from protocols.kmip_objects import ACTIVE, because, read_values
from protocols.kmip_requests import read
from qkms_client import Grade, errors
from qkms_node.frontends.kmip.enumerations import RevocationReason
from qkms_node.frontends.kmip.names import Operation, Reason, State, Tag
from qkms_node.frontends.kmip.ttlv import Item, Type

pytestmark = [pytest.mark.node, pytest.mark.slow]

DATA = Item(Tag.DATA, Type.BYTES, bytes(16))
TEXT = b64encode(b"data").decode()


@pytest.fixture
async def node(tmp_path):
    async with frontend_node(tmp_path) as started:
        yield started


@pytest.fixture
async def rotated(tmp_path):
    """A node with an active object that was rotated twice, its identifier, and the key that its client got."""
    old = unpack("rotated_object", tmp_path)
    async with frontend_node(tmp_path, ledger=old.ledger) as node:
        yield node, Item(Tag.UNIQUE_IDENTIFIER, Type.TEXT, old.facts["uid"]), old.facts["material"]


async def test_every_protocol_refuses_to_rotate_an_object(node):
    uid = (await node.kmip.create(ACTIVE)).value
    with pytest.raises(errors.IllegalTransition, match="ReKey"):
        await node.admin.rotate_key(uid)
    for path, body in (("rotate", {}), ("config", {"auto_rotate_period": "24h"})):
        response = await node.vault(f"transit/keys/{uid}/{path}", **body)
        assert (response.status_code, "ReKey" in response.text) == (400, True)


async def test_rekey_keeps_the_protection_of_an_object(node):
    uid = await node.kmip.create(ACTIVE)
    await node.admin.update_key(uid.value, deletion_protection=True, required_grade=Grade.PQC)
    successor = (await node.kmip.call(Operation.REKEY, uid)).get(Tag.UNIQUE_IDENTIFIER)
    key = await node.admin.get_key(successor.value)
    assert (key.deletion_protection, key.required_grade) == (True, Grade.PQC)


async def test_a_rotated_object_serves_its_client_until_that_revokes_it(rotated):
    node, uid, material = rotated
    kmip = node.kmip
    assert await read_values(kmip, uid, "State") == [State.ACTIVE]
    assert await kmip.locate(attribute("State", State.ACTIVE, Type.ENUMERATION)) == [uid]
    assert read(await kmip.call(Operation.GET, uid), Tag.KEY_MATERIAL) == material
    encrypted = await kmip.call(Operation.ENCRYPT, uid, DATA)
    assert (await kmip.call(Operation.DECRYPT, *encrypted.value)).get(Tag.DATA) == DATA
    assert await kmip.attempt((Operation.DESTROY, uid)) == [Reason.PERMISSION_DENIED]
    with pytest.raises(errors.VersionIsPrimary, match="ReKey"):
        await node.admin.retire_version(uid.value, 1)
    await kmip.call(Operation.REVOKE, uid, because(RevocationReason.SUPERSEDED))
    assert await read_values(kmip, uid, "State") == [State.DEACTIVATED]
    assert await kmip.attempt((Operation.ENCRYPT, uid, DATA)) == [Reason.PERMISSION_DENIED]


async def test_a_key_of_another_protocol_keeps_the_version_that_a_client_has_activated(node):
    await node.admin.create_key("native", exportable=True)
    await node.transit("keys/vault", exportable=True)
    for name in ("native", "vault"):
        uid = Item(Tag.UNIQUE_IDENTIFIER, Type.TEXT, name)
        await node.kmip.call(Operation.ACTIVATE, uid)
        before = await node.kmip.call(Operation.GET, uid)
        await node.admin.rotate_key(name)
        for take in (node.admin.retire_version, node.admin.destroy_version):
            with pytest.raises(errors.VersionIsPrimary, match="KMIP"):
                await take(name, 1)
        with pytest.raises(errors.MinVersionTooHigh, match="KMIP"):
            await node.admin.update_key(name, min_decrypt_version=2)
        assert "KMIP" in (await node.vault(f"transit/keys/{name}/config", min_decryption_version=2)).text
        assert await node.kmip.call(Operation.GET, uid) == before
        await node.kmip.call(Operation.REVOKE, uid, because(RevocationReason.SUPERSEDED))
        assert (await node.admin.retire_version(name, 1)).disabled
        await node.transit(f"keys/{name}/config", min_decryption_version=2)


async def test_later_versions_of_a_destroyed_object_neither_encrypt_nor_leave(rotated):
    node, uid, _ = rotated
    name = uid.value
    public = rsa.generate_private_key(65537, 2048).public_key()
    pem = public.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    await node.transit("keys/other/import", type="rsa-2048", public_key=pem.decode())
    ciphertext = (await node.transit(f"encrypt/{name}", plaintext=TEXT))["ciphertext"]
    uses = [
        (f"encrypt/{name}", {"plaintext": TEXT}),
        (f"encrypt/{name}", {"plaintext": TEXT, "key_version": 2}),
        (f"export/encryption-key/{name}/2", {"method": "GET"}),
        (f"byok-export/other/{name}", {"method": "GET"}),
    ]
    for path, fields in uses:
        await node.transit(path, **fields)
    await node.kmip.call(Operation.REVOKE, uid, because(RevocationReason.SUPERSEDED))
    await node.kmip.call(Operation.DESTROY, uid)
    for path, fields in uses:
        assert "destroyed KMIP object" in (await node.vault(f"transit/{path}", **fields)).text
    with pytest.raises(errors.VersionDestroyed):
        await node.admin.export_version(name, 2)
    assert (await node.transit(f"decrypt/{name}", ciphertext=ciphertext))["plaintext"] == TEXT
