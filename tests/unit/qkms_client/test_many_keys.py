"""Changes of a selection of keys, with both clients and the command line against a real node."""

import asyncio
import json
import re
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from uuid import uuid4

import pytest

from one_node.local_node import BOB
from one_node.operator_commands import qkms as qkms
from one_node.operator_commands import server as server
from one_node.two_people import APPROVERS, CAROL, run_approved
from protocols.frontend_node import frontend_node
from qkms_client import AsyncClient, Client, KeySelection, KeyState, Rule
from qkms_client import errors as e
from qkms_client.cli.asking import confirmation
from qkms_client.flows.keys import many
from qkms_client.flows.keys.selection import is_overdue
from qkms_client.testing import MemoryServer
from qkms_client.types.selection import KeyResult
from qkms_node.ledger.members.cluster_version import SUPPORTED, cluster_version
from sdk_rigs.either_client import Sdk

pytestmark = [pytest.mark.node, pytest.mark.slow]

COUNT = 12
CUSTOMERS = KeySelection(prefix="customer-")


@pytest.fixture
def admin(server, monkeypatch):
    """Creates the customers' keys, of which the even ones have the label tier=gold, and the key `other`."""
    monkeypatch.setattr(many, "PAGE_SIZE", 5)
    with Client(server.profile("operator")) as client:
        for number in range(COUNT):
            client.create_key(f"customer-{number:02}", labels={} if number % 2 else {"tier": "gold"})
        client.create_key("other")
        yield client


def list_primaries(admin):
    return [key.primary_version for key in admin.list_keys()]


async def test_an_interrupted_run_is_finished_by_repeating_it(server, admin, kind):
    def interrupt(result):
        if result.key.key_id == "customer-06":
            raise InterruptedError

    kms = Sdk(server.profile("operator"), kind)
    request_id = uuid4()
    with pytest.raises(InterruptedError):
        await kms("rotate_keys", CUSTOMERS, on_result=interrupt, request_id=request_id)
    assert 7 <= list_primaries(admin).count(2) < COUNT
    results = []
    done = await kms("rotate_keys", CUSTOMERS, on_result=results.append, request_id=request_id)
    await kms.close()
    assert (done.done, done.failures) == (COUNT, {})
    assert [results[0].key.replayed, results[-1].key.replayed] == [True, False]
    assert list_primaries(admin) == [2] * COUNT + [1]


def test_a_key_that_somebody_rotates_after_the_listing_still_gets_its_rotation(admin):
    def rotate_the_next(result):
        if result.key.key_id == "customer-00":
            admin.rotate_key("customer-01")

    assert not admin.rotate_keys(CUSTOMERS, on_result=rotate_the_next).failures
    assert list_primaries(admin)[:3] == [2, 3, 2]


@pytest.mark.parametrize(
    "fields", [{}, {"prefix": ""}, {"labels": {"tier": ""}}, {"prefix": "a", "everything": True}], ids=str
)
def test_no_mistake_selects_every_key(fields):
    with pytest.raises(ValueError, match=r"select"):
        KeySelection(**fields)


def test_a_refused_command_line_changes_nothing(qkms, admin):
    for line in (
        "rotate --yes",
        "rotate --prefix= --yes",
        "rotate --label tier= --yes",
        "rotate --prefix customer-",
        "rotate other --prefix customer- --yes",
        "rotate other --dry-run",
        "rotate --all --prefix customer- --yes",
        "rotate --all --expected-primary-version 1 --yes",
        "update --with-label tier=gold --yes",
        "update --label tier=gold --allow-leases --yes",
        "update --all --label tier=gold --yes",
        "update --all --etag 1 --allow-leases --yes",
        "retire --all --yes",
        "retire other 1 --older-versions --yes",
        "erase --prefix customer-",
    ):
        qkms("keys", *line.split(), code=2)
    for flag in ("--yes", "--dry-run"):
        assert "no key that you may list" in qkms("keys", "rotate", "--prefix", "custmer", flag, code=3).stderr
    with pytest.raises(e.KeyNotFound):
        admin.disable_keys(KeySelection(prefix="custmer"))
    listed = json.loads(qkms("keys", "rotate", "--label", "tier=gold", "--dry-run", "--json").stdout)
    assert len(listed) == COUNT // 2
    assert list_primaries(admin) == [1] * (COUNT + 1)


def test_only_the_keys_that_the_user_has_seen_are_changed(qkms, admin, monkeypatch):
    monkeypatch.setattr(confirmation, "confirm", lambda *_: admin.create_key("customer-99"))
    assert "customer-11" in qkms("keys", "disable", "--prefix", "customer-").stderr
    assert [key.key_id for key in admin.list_keys(state=KeyState.ENABLED)] == ["customer-99", "other"]


def test_a_failure_is_named_and_the_advice_finishes_the_run(qkms, admin):
    admin.disable_key("customer-03")
    admin.erase_key("customer-04")
    first = qkms("keys", "rotate", "--all", "--yes", code=7)
    assert "keys/customer-03 failed: KEY_DISABLED" in first.stderr
    assert "11 of 12 keys done, 1 failed" in first.stderr
    qkms("keys", "enable", "--all", "--yes")
    request_id = re.findall(r"--request-id (\S+)", first.stderr)[-1]
    again = qkms("keys", "rotate", "--all", "--yes", "--json", "--request-id", request_id)
    lines = [json.loads(line) for line in again.stdout.splitlines()]
    assert [line["key_id"] for line in lines if not line["replayed"]] == ["customer-03"]
    assert list_primaries(admin) == [2] * 4 + [1] + [2] * 8, "a key that awaits its erasure is never selected"


def test_a_key_without_a_version_fails_with_its_own_reason(admin):
    admin.create_key("other-empty", skip_initial_version=True)
    result = admin.rotate_keys(KeySelection(prefix="other"))
    assert result.done == 1
    assert isinstance(result.failures["other-empty"], e.NoPrimaryVersion)


def test_the_message_about_an_erased_key_names_the_way_back(admin):
    admin.erase_key("other", grace=timedelta())
    with pytest.raises(e.KeyDeleted, match="qkms backup recover"):
        admin.encrypt("other", b"")


def test_an_update_selects_and_replaces_labels_with_different_options(qkms, admin):
    qkms("keys", "update", "--with-label", "tier=gold", "--add-label", "owner=sales", "--yes")
    assert [key.labels for key in admin.list_keys()][:2] == [{"owner": "sales", "tier": "gold"}, {}]
    qkms("keys", "update", "other", "--label", "tier=gold")
    assert admin.get_key("other").labels == {"tier": "gold"}
    preview = qkms("keys", "update", "--prefix", "other", "--clear-labels", "--dry-run")
    assert "keys/other loses the label tier" in preview.stderr


def test_a_gradual_rotation_publishes_first_only_for_keys_that_sign(qkms, admin):
    admin.create_key("other-signer", algorithm="ED25519", lead_time=timedelta(hours=1))
    assert "ACTIVATION_TOO_EARLY" in qkms("keys", "rotate", "--prefix", "other-", "--yes", code=7).stderr
    qkms("keys", "rotate", "--prefix", "other", "--gradual", "--yes")
    assert list_primaries(admin)[-2:] == [2, 1]
    assert admin.get_key("other-signer").next_rotation_time


def test_older_versions_are_retired_in_two_runs_unless_they_are_needed(qkms, admin):
    def list_states(key):
        return [version.state.name for version in admin.list_versions(key)]

    old = admin.encrypt("customer-02", b"data")
    for _ in range(2):
        admin.rotate_keys(CUSTOMERS)
    admin.stage_version("customer-00")
    line = ("keys", "retire", "--label", "tier=gold", "--older-versions", "--quiet", "0s", "--yes")
    request_id = str(uuid4())
    for _ in range(2):
        qkms(*line, "--request-id", request_id)
        assert list_states("customer-00") == ["SUSPENDED", "SUSPENDED", "ACTIVE", "PRE_ACTIVATION"]
    with pytest.raises(e.VersionDisabled):
        admin.decrypt("customer-02", old)
    assert "keys/customer-02/versions/1 is still needed by" in qkms(*line, code=7).stderr
    assert list_states("customer-00")[:3] == ["DESTROY_SCHEDULED", "DESTROY_SCHEDULED", "ACTIVE"]
    assert list_states("customer-02") == ["SUSPENDED", "DESTROY_SCHEDULED", "ACTIVE"]
    assert list_states("customer-01") == ["DEACTIVATED", "DEACTIVATED", "ACTIVE"]
    qkms("keys", "retire", "customer-01", "--older-versions", "--yes")
    assert list_states("customer-01") == ["SUSPENDED", "SUSPENDED", "ACTIVE"]


def test_a_tenant_selects_retires_and_erases_only_its_own_keys():
    rules = [Rule(["keys.create"], ["*"]), Rule(["keys.*"], ["pay.*"])]
    with MemoryServer(rules) as server, server.client("payments") as kms:
        for key in ("pay.a", "pay.b", "shop.a"):
            kms.create_key(key)
        everything = KeySelection(everything=True)
        assert kms.rotate_keys(everything).done == 2
        for _ in range(2):
            assert not kms.retire_older_versions(everything, quiet=timedelta(0)).failures
        assert kms.list_versions("pay.b")[0].destroy_time
        assert kms.erase_key("pay.a").erase_time
        with pytest.raises(e.PermissionDenied):
            kms.erase_key("shop.a")


def test_an_outage_stops_a_run_but_single_failures_do_not(admin):
    key = admin.get_key("other")
    run = many.Run("the id")
    for error in [e.NoQuorum("down"), e.KeyDisabled("off")] * 20 + [e.NoQuorum("down")] * many.IN_FLIGHT:
        run.add(KeyResult(key, error))
    assert run.stopped_by is None
    run.add(KeyResult(key, e.NoQuorum("down")))
    with pytest.raises(e.NoQuorum) as caught:
        run.finish()
    assert caught.value.request_id == "the id"


def test_a_rotation_is_overdue_after_ten_minutes(qkms, admin):
    key = admin.update_key("other", rotation_period=timedelta(days=1))
    now = datetime.now(UTC)
    late = now - timedelta(minutes=11)
    assert not is_overdue(replace(key, next_rotation_time=now))
    assert is_overdue(replace(key, next_rotation_time=late))
    assert is_overdue(replace(key, rotation_due_time=late)), "its next version is not published in time"
    assert not is_overdue(replace(key, next_rotation_time=late, state=KeyState.DISABLED))
    assert json.loads(qkms("keys", "list", "--overdue", "--json").stdout) == []


async def test_with_approvers_each_key_needs_an_approval_and_a_refusal_stops_the_run(tmp_path, monkeypatch):
    monkeypatch.setattr("qkms_client.transport.calls.attempts.POLL_S", 0.02)
    async with (
        frontend_node(tmp_path, approvers=(BOB.uri, *APPROVERS)) as node,
        AsyncClient(node.node.profile(BOB)) as bob,
        AsyncClient(node.node.profile(CAROL)) as carol,
    ):
        await node.node.node.base.store.wait_for(lambda state: cluster_version(state) == SUPPORTED, 600)
        for number in range(3):
            await node.admin.create_key(f"customer-{number}")
        assert (await bob.disable_keys(CUSTOMERS)).done == 3
        results = []
        with pytest.raises(e.ApprovalRequired):
            await bob.enable_keys(CUSTOMERS, on_result=results.append)
        assert len(results) == 1

        asked = asyncio.Queue()
        bob.wait_for_approvals(asked.put_nowait)
        run = asyncio.create_task(bob.enable_keys(CUSTOMERS))
        await carol.approve(await asked.get(), refuse=True)
        with pytest.raises(e.PermissionDenied, match="has refused"):
            await run
        run = asyncio.create_task(
            bob.enable_keys(KeySelection(prefix="customer-", among={"customer-1", "customer-2"}))
        )
        for _ in range(2):
            await carol.approve(await asked.get())
        assert (await run).done == 2

        erased, shown = await run_approved(carol, bob, bob.erase_key("customer-1"))
        assert erased.erase_time
        assert shown[-1] == "all use of the key ends now, and ALL ITS VERSIONS are erased after 1 day"


def test_retiring_names_the_way_to_end_a_compromised_version(qkms, admin):
    admin.rotate_key("other")
    admin.compromise_version("other", 1, reason="leaked")
    retire = ("keys", "retire", "other", "--older-versions", "--yes")
    qkms(*re.search("run `qkms (.*?)`", qkms(*retire, code=7).stderr)[1].split())
    assert "version 1 will be destroyed" in qkms(*retire).stdout
