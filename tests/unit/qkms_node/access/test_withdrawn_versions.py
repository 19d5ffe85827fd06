"""A caller who is denied `keys.enable` makes no withdrawn version usable through another action."""

from datetime import timedelta

import pytest
from msgspec.structs import replace

from ledgers.ledger_world import request, seeded
from one_node.local_node import ALICE, BOB
from protocols.frontend_node import frontend_node
from protocols.vault_backups import make_backup
from qkms.pki.development import Identity
from qkms_client import AsyncClient, errors
from qkms_node.config.sections import Rule
from qkms_node.frontends.kmip.names import Operation, Reason, Tag
from qkms_node.frontends.kmip.ttlv import Item, Type, structure
from qkms_node.ledger import commands as c
from qkms_node.ledger.members.cluster_version import RELEASE_0_8, RELEASE_0_9, cluster_version
from qkms_node.service.cluster import versions

pytestmark = pytest.mark.node
JOB = Identity("service", "job")
RULES = (
    Rule(principals=(ALICE.uri, BOB.uri), actions=("*",)),
    Rule(principals=(BOB.uri,), actions=("keys.enable",), effect="deny"),
    Rule(principals=(JOB.uri,), actions=("keys.update",), keys=("jobs",)),
)


@pytest.fixture(params=[RELEASE_0_8, RELEASE_0_9])
async def node(request, tmp_path, monkeypatch):
    monkeypatch.setattr(versions, "SUPPORTED", request.param)
    async with frontend_node(tmp_path, RULES) as node, AsyncClient(node.node.profile(BOB)) as node.service:
        await node.node.node.base.store.wait_for(lambda state: cluster_version(state) == request.param, 600)
        yield node


async def require_denied(call):
    with pytest.raises(errors.PermissionDenied, match=r"is denied keys\.enable"):
        await call


async def test_a_compromise_is_no_detour(node):
    operator = node.admin
    service = node.service
    await service.create_key("k")
    ciphertext = await service.encrypt("k", b"secret")
    await operator.disable_version("k", 1)
    await service.compromise_version("k", 1, reason="a leak can still be reported")
    await require_denied(service.update_key("k", allow_compromised_decrypt=True))
    await service.create_grant(JOB.uri, actions=["keys.update"], keys=["k"], ttl=timedelta(hours=1))
    await operator.create_key("jobs")
    async with AsyncClient(node.node.profile(JOB)) as job:
        await require_denied(job.update_key("k", allow_compromised_decrypt=True))
        await job.update_key("jobs", allow_compromised_decrypt=True)  # Only an explicit deny counts.
    with pytest.raises(errors.VersionCompromised):
        await service.decrypt("k", ciphertext)

    await service.create_key("prepared", allow_compromised_decrypt=True)
    await service.update_key("prepared", allow_compromised_decrypt=True, labels={"a": "b"})
    await operator.disable_version("prepared", 1)
    await require_denied(service.compromise_version("prepared", 1, reason="detour"))
    await service.destroy_version("prepared", 1)
    await service.compromise_version("prepared", 1, reason="detour")
    await require_denied(service.restore_version("prepared", 1))

    reason = structure(Tag.REVOCATION_REASON, [Item(Tag.REVOCATION_REASON_CODE, Type.ENUMERATION, 2)])
    uid = await node.kmip.create()
    steps = (Operation.REVOKE, uid, reason), (Operation.GET, uid)
    await operator.disable_version(uid.value, 1)
    for step in steps:
        assert await node.kmip.attempt(step, caller=BOB) == [Reason.PERMISSION_DENIED]
    await operator.enable_version(uid.value, 1)
    assert await node.kmip.attempt(*steps, caller=BOB) == [None, None]


async def test_neither_a_minimum_nor_a_copy_is_a_detour(node):
    async def is_denied(path, **body):
        response = await node.vault(f"transit/{path}", **body)
        assert response.is_success or "is denied keys.enable" in response.text, response.text
        return response.status_code == 403

    backup = make_backup(latest=3)
    for force in (False, True):
        assert not await is_denied("restore/k", backup=backup, force=force)
    [copy] = (await node.transit("deleted-keys", method="LIST"))["keys"]
    await node.admin.update_key("k", min_decrypt_version=2)
    await require_denied(node.service.update_key("k", min_decrypt_version=1))
    assert await is_denied("keys/k/config", min_decryption_version=1)
    assert await is_denied("restore/k", backup=backup, force=True)
    assert not await is_denied("keys/k/config", min_decryption_version=2, deletion_allowed=True)
    assert not await is_denied("keys/k", method="DELETE")
    assert await is_denied(f"deleted-keys/{copy}/recover")
    [latest] = set((await node.transit("deleted-keys", method="LIST"))["keys"]) - {copy}
    assert not await is_denied(f"deleted-keys/{latest}/recover")


def test_a_command_that_a_withdrawal_overtakes_is_refused():
    world = seeded()
    world.create("k")
    world.do(c.UpdateKey(request(), "k", c.KeyChanges(allow_compromised_decrypt=True)))
    late = c.CompromiseVersion(replace(request(), enable_denied=True), "k", 1, "detour")
    assert world.do(c.DisableVersion(request(), "k", 1)).changed
    assert world.do(late).code == "PERMISSION_DENIED"
