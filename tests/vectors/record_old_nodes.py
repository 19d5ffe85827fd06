"""Records nodes with keys in forms that this release must read, but no longer writes.

Release 0.12.0 still writes them while its cluster version is held back. Run this in a checkout of that release:

    PYTHONPATH=tests/support .venv/bin/python record_old_nodes.py old-nodes.msgpack.xz

`one_node.recorded` starts a node from such a record.
"""

import asyncio
import io
import lzma
import re
import sys
import tempfile
import time
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace

from msgspec import msgpack

from protocols.frontend_node import frontend_node
from protocols.kmip_node import attribute, named
from protocols.kmip_objects import ACTIVE, read_values, registration
from protocols.kmip_requests import read
from protocols.vault_backups import make_backup, secret, text
from qkms.v1 import crypto_pb2, crypto_pb2_grpc
from qkms_node.frontends.kmip.names import Operation, Tag
from qkms_node.frontends.kmip.ttlv import Type
from qkms_node.ledger.members.cluster_version import RECOVERY, RELEASE_0_3, RELEASE_0_4, cluster_version
from qkms_node.service.cluster import versions

EARLIER_S = 3 * 365 * 86_400
"""Dates the records back, so that they are not in the future of a machine with another clock."""


async def post(node, path, **body):
    (await node.vault(f"transit/{path}", **body)).raise_for_status()


async def import_version(node, key_id, material, **settings):
    await node.admin.create_key(key_id, **settings)
    await node.admin.import_version(key_id, material)
    await node.admin.validate_version(key_id, 2)
    await node.admin.activate_version(key_id, 2, immediately=True)


async def unsalted_imports(node):
    await import_version(node, "password", b"hunter2", algorithm="SECRET_DATA", exportable=True)
    await import_version(node, "data", secret(1), allow_leases=True)
    await post(node, "restore", backup=make_backup(3))
    await node.transit("keys/orders/config", deletion_allowed=True)
    await node.admin.destroy_version("orders", 1, grace=timedelta())
    assert await node.node.node.base.store.wait_for(lambda state: not state.versions["orders", 1].wrapped, 30)
    lease = await crypto_pb2_grpc.CryptoServiceStub(node.crypto).LeaseKey(
        crypto_pb2.LeaseKeyRequest(name="keys/data")
    )
    return {"mac": await node.transit("hmac/orders", input=text(b"data")), "leased": lease.check_value}


async def unsalted_mark(node):
    await post(node, "restore", backup=make_backup(1))
    await node.admin.compromise_version("orders", 1, reason="leaked")
    await node.transit("keys/orders/config", deletion_allowed=True)
    await post(node, "keys/orders", method="DELETE")
    for deleted in (await node.transit("deleted-keys", method="LIST"))["keys"]:
        await post(node, f"deleted-keys/{deleted}", method="DELETE")
    return {}


async def unsalted_backup(node):
    await post(node, "restore", backup=make_backup(2))
    file = io.BytesIO()
    passphrase = b"of the backup, long enough"
    await node.admin.save_backup(file.write, passphrase=passphrase, argon2_memory_kib=8_192)
    mac = await node.transit("hmac/orders", input=text(b"data"), key_version=1)
    return {"mac": mac, "backup": file.getvalue(), "passphrase": passphrase}


async def rotated_object(node):
    uid = await node.kmip.create(ACTIVE)
    before = await node.kmip.call(Operation.GET, uid)
    for _ in range(2):
        await node.admin.rotate_key(uid.value)
    return {"uid": uid.value, "material": read(before, Tag.KEY_MATERIAL)}


async def objects_in_labels(node):
    kmip = node.kmip
    described = named("master", 2), attribute("Object Group", "a"), attribute("x-db", "orders")
    revoked = (await kmip.call(*registration(*described))).get(Tag.UNIQUE_IDENTIFIER)
    assert await kmip.attempt((Operation.ACTIVATE, revoked), (Operation.REVOKE, revoked)) == [None, None]
    names = "x-db", "State", "Activation Date", "Deactivation Date", "Cryptographic Usage Mask"
    values = dict(zip(names, await read_values(kmip, revoked, *names), strict=True))

    # As if the node had stopped before it took the name from the old object.
    old = await kmip.create(named("rekeyed"))
    labels = (await node.admin.get_key(old.value)).labels
    heir = (await kmip.call(Operation.REKEY, old)).get(Tag.UNIQUE_IDENTIFIER)
    await node.admin.update_key(old.value, labels=labels)

    dates = {"Activation Date": 1, "Process Start Date": 2, "Protect Stop Date": 3, "Deactivation Date": 2**40}
    dated = await kmip.create(*(attribute(name, at, Type.TIME) for name, at in dates.items()))
    return {"revoked": revoked.value, "values": values, "heir": heir.value, "dated": dated.value, "dates": dates}


async def record(scene, version):
    versions.SUPPORTED = version
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        async with frontend_node(folder) as node:
            assert await node.node.node.base.store.wait_for(lambda state: cluster_version(state) == version, 30)
            facts = await scene(node)
            ledger = node.node.ledger()
        paths = [folder / "seal.key", *(each for each in (folder / "data").rglob("*") if each.is_file())]
        kept = (each for each in paths if "audit" not in each.relative_to(folder).parts)
        files = {str(each.relative_to(folder)): each.read_bytes() for each in kept}
    return {"ledger": ledger, "files": files, "facts": facts}


async def main():
    scenes = {
        unsalted_imports: RELEASE_0_4,
        unsalted_mark: RELEASE_0_4,
        unsalted_backup: RELEASE_0_4,
        rotated_object: RELEASE_0_3,
        objects_in_labels: RECOVERY,
    }
    return {scene.__name__: await record(scene, version) for scene, version in scenes.items()}


if __name__ == "__main__":
    clock = SimpleNamespace(**vars(time))
    clock.time_ns = lambda: time.time_ns() - EARLIER_S * 10**9
    clock.time = lambda: time.time() - EARLIER_S
    for name, module in list(sys.modules.items()):
        if re.match(r"qkms_node\..*(kmip|memory_replica)", name) and hasattr(module, "time"):
            module.time = clock
    Path(sys.argv[1]).write_bytes(lzma.compress(msgpack.encode(asyncio.run(main()))))
