"""What an approved grant replaces, and what it must not. tests/simulated/test_approvals.py shows how it ends."""

from contextlib import AsyncExitStack, asynccontextmanager
from datetime import timedelta

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from one_node.local_node import BOB
from one_node.two_people import APPROVERS, CAROL, DAVE, run_approved
from protocols.frontend_node import frontend_node
from protocols.frontend_rows import list_rows
from protocols.frontend_subject import create_subject
from qkms.audit import fields_of
from qkms_client import AsyncClient, errors
from qkms_node.access.guard import Guard
from qkms_node.ledger.members.cluster_version import cluster_version
from qkms_node.service.cluster import versions

pytestmark = pytest.mark.node
HOUR = timedelta(hours=1)


@asynccontextmanager
async def start(folder):
    async with frontend_node(folder, approvers=(BOB.uri, *APPROVERS)) as node, AsyncExitStack() as stack:
        node.bob, node.waiting, node.carol = [
            await stack.enter_async_context(AsyncClient(node.node.profile(who))) for who in (BOB, BOB, CAROL)
        ]
        node.base = node.node.node.base
        await reach_version(node)
        await node.admin.create_key("k")
        yield node


async def reach_version(node):
    await node.base.store.wait_for(lambda state: cluster_version(state) == versions.SUPPORTED, 600)


async def grant(node, *actions, ttl=HOUR, **options):
    call = node.waiting.create_grant(BOB.uri, actions=actions, keys=["k"], ttl=ttl, **options)
    return await run_approved(node.carol, node.waiting, call)


def read_mutation(node, method):
    with node.base.store.view() as state:
        return [each for each in map(fields_of, state.audit) if each["method"] == method][-1]


@pytest.fixture(autouse=True)
def poll_quickly(monkeypatch):
    monkeypatch.setattr("qkms_client.transport.calls.attempts.POLL_S", 0.02)


async def test_the_records_name_the_grant_and_its_approver(tmp_path):
    async with start(tmp_path) as node:
        made, shown = await grant(node, "keys.enable", "keys.destroy", ttl=100 * HOUR)
        assert shown[-3:] == (
            "the grant names its keys, so it also covers a later key of the same name",
            'for 1 day, the grantee needs NO FURTHER APPROVAL for any number of "keys.enable"',
            'the grantee still needs an approval for each "keys.destroy"',
        )
        assert made.approver == read_mutation(node, "create_grant")["metadata"]["approver"] == CAROL.uri
        await node.bob.disable_key("k")
        await node.bob.enable_key("k")
        for record in (node.records()[-1], read_mutation(node, "enable_key")):
            assert record["metadata"] == {"grant": made.name, "approver": CAROL.uri}
        assert "metadata" not in read_mutation(node, "disable_key")


async def test_a_grant_covers_only_its_grantee_actions_keys_and_context(tmp_path, monkeypatch):
    async with start(tmp_path) as node:
        await node.admin.create_key("other")
        await grant(node, "crypto.encrypt", context_keys=["tenant"])
        context = {"tenant": "7"}
        made = await node.bob.encrypt("k", b"x", context=context)
        for call in (
            node.carol.encrypt("k", b"x", context=context),
            node.bob.decrypt("k", made, context=context),
            node.bob.encrypt("other", b"x", context=context),
            node.bob.encrypt("k", b"x"),
        ):
            with pytest.raises(errors.ApprovalRequired):
                await call
        monkeypatch.setattr(node.base.guard.dual_control, "_approvers", (BOB.uri, DAVE.uri))
        with pytest.raises(errors.ApprovalRequired):
            await node.bob.encrypt("k", b"x", context=context)


@pytest.mark.slow
async def test_no_grant_destroys_or_exports_in_any_protocol(tmp_path, monkeypatch):
    monkeypatch.setattr("qkms_node.audit.refusals.ONE_BY_ONE", 1_000_000)
    async with start(tmp_path) as node:
        with monkeypatch.context() as patch:
            patch.setattr(node.base.guard, "dual_control", None)
            subject = await create_subject(node)
        made, _ = await grant(node, "keys.get")
        monkeypatch.setattr(Guard, "_list_grants", lambda *_: [made.name])  # as if it named every action and key
        for row in sorted(list_rows(node.node.node._listeners.api), key=lambda row: "DisableKey" in row.method):
            await row.send(node, subject)
        covered = {
            each["method"].split("Service/")[-1] for each in node.records() if "grant" in each.get("metadata", ())
        }
    expected = """
    ActivateVersion BeginRotation Decapsulate Decrypt DeriveKey EnableKey EnableVersion Encapsulate Encrypt
    GenerateDataKey Mac RestoreKey RestoreVersion Rewrap RotateKey Sign StageVersion Verify VerifyMac transit/csr
    transit/recover
    """
    assert covered == set(expected.split())


async def test_an_upgrade_gives_no_grant_new_power(tmp_path):
    async with start(tmp_path) as node:
        await grant(node, "crypto.encrypt")
        await node.bob.encrypt("k", b"x")
        with node.base.store.view() as state:  # releases before 0.8.0 recorded no approver
            [(name, record)] = state.grants.items()
            state.grants[name] = replace(record, approver=UNSET)
        with pytest.raises(errors.ApprovalRequired):
            await node.bob.encrypt("k", b"x")


async def test_the_screen_says_that_derived_keys_survive_the_grant(tmp_path):
    async with start(tmp_path) as node:
        _, shown = await grant(node, "crypto.derive")
        assert "keeps them after the grant has ended" in shown[-2]
