"""A node with every frontend, and the keys that the rows of `frontend_rows` act on."""

import pytest

from one_node.local_node import ALICE, BOB
from protocols.frontend_node import frontend_node
from protocols.frontend_rows import ALGORITHMS, DATA, TEXT, Subject, kmip_uid
from qkms_client import Rule
from qkms_node.audit import refusals
from qkms_node.config import sections
from qkms_node.frontends.kmip.names import Operation, Tag
from qkms_node.frontends.kmip.ttlv import Item, Type

EVERYTHING = Rule(("*",), keys=("*",))
MAX_CALLS = 4


@pytest.fixture
async def node(tmp_path, monkeypatch):
    monkeypatch.setattr(refusals, "ONE_BY_ONE", 1_000_000)
    rules = (sections.Rule(principals=(ALICE.uri,), actions=("*",), keys=("*",)),)
    limits = sections.LimitsSection(max_concurrent_calls=MAX_CALLS)
    async with frontend_node(tmp_path, rules, limits=limits) as started:
        await started.admin.create_policy("bob", [EVERYTHING])
        await started.admin.create_role("bob", principals=[BOB.uri], policies=["bob"])
        started.api = started.node.node._listeners.api
        yield started


async def create_subject(node, prefix="", aes=""):
    """`aes`: an existing key to use for encryption."""
    admin = node.admin
    keys = {kind: f"{prefix}{kind}" for kind in ALGORITHMS}
    for kind, algorithm in ALGORITHMS.items():
        await admin.create_key(keys[kind], algorithm=algorithm, exportable=True)
    subject = Subject(keys | ({"aes": aes} if aes else {}), prefix=prefix)
    await admin.update_key(aes := subject.keys["aes"], allow_leases=True)
    from_kmip = await node.kmip.call(Operation.ENCRYPT, kmip_uid(subject), Item(Tag.DATA, Type.BYTES, DATA))
    subject.made = {
        "aes": (await admin.encrypt(aes, DATA)).ciphertext,
        "hmac": (await admin.mac(keys["hmac"], DATA)).mac,
        "signing": (await admin.sign(keys["signing"], DATA)).signature,
        "kem": (await admin.encapsulate(keys["kem"])).ciphertext,
        "kmip": from_kmip.members()[1:],
        "xks": (await node.xks(f"keys/{aes}/encrypt", encryptionAlgorithm="AES_GCM", plaintext=TEXT)).json(),
    }
    return subject
