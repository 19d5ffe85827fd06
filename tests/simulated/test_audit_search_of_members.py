"""A search of the audit reads every member, and names what it could not read."""

import asyncio
from functools import partial

import pytest

from qkms_chaos.simulation.cluster.cluster import OPERATOR
from qkms_client import AuditChain
from qkms_client.console.audit.search import AuditSearch
from simulations.directed import list_followers, simulated

pytestmark = [pytest.mark.node, pytest.mark.slow]

CALLS = AuditChain.CALLS
ORDER = ["node-2", "node-1", "node-3", "node-2"]


@simulated(policy="pqc_only")
async def test_a_search_finds_the_calls_of_all_members_or_says_which_are_missing(sim):
    await sim.operator.create_key("payments")
    for node in ORDER:
        await asyncio.sleep(1)
        async with sim.connect(OPERATOR, [node]) as kms:
            await kms.get_key("payments")

    async with sim.connect(OPERATOR, ["node-1"], pin_endpoints=False) as kms:
        for method in ("KeyService/GetKey", "GetKey", "get_key", "/qkms.v1.KeyService/GetKey"):
            found = await kms.search_audit(CALLS, method=method, code="ok", resource="pay*")
            assert [each.node for each in found.records] == ORDER
            assert found.unread + found.gaps + found.hints == ()
        newest = await kms.search_audit(CALLS, method="GetKey", newest_first=True, limit=2)
        assert ([each.node for each in newest.records], newest.is_truncated) == (["node-2", "node-3"], True)
        changes = await kms.search_audit(AuditChain.MUTATIONS, method="CreateKey")
        assert ([each.resource for each in changes.records], changes.gaps) == (["keys/payments"], ())
        for name, value in {
            "principal": "operator",
            "method": "Get",
            "code": "DENIED",
            "resource": "key/a",
        }.items():
            [hint] = (await kms.search_audit(CALLS, **{name: value})).hints
            assert repr(value) in hint
        assert (await kms.search_audit(CALLS, method="Decrypt", code="PermissionDenied")).hints == ()

    async with sim.connect(OPERATOR, ["node-1", "node-2"]) as pinned:
        [problem] = (await pinned.search_audit(CALLS, method="GetKey")).unread
        assert problem.startswith("node-3 is left out")

    removed = list_followers(sim)[0]
    await sim.operator.remove_member(removed)
    await asyncio.sleep(5)
    async with sim.connect(OPERATOR, [sim.leader.name], pin_endpoints=False) as kms:
        found = await kms.search_audit(CALLS, method="GetKey")
        assert found.gaps == (f"{removed} is no longer a member, so its calls were not searched",)
        logs = {sim.leader.name: kms.query_audit(CALLS, node=sim.leader.name, newest_first=True)}
        list_gaps = partial(kms._list_audit_gaps, CALLS, end=None, of_all=True)
        in_console = AuditSearch(logs, hides_routine=True, list_gaps=list_gaps)
        await in_console.extend(1_000)
        assert in_console.gaps == list(found.gaps)
        assert not [each for _, each in in_console.found if "AuditService" in each.method], "searches stay hidden"
        [last] = (await kms.search_audit(CALLS, newest_first=True, limit=1)).records
        assert (await kms.search_audit(CALLS, method="GetKey", start_time=last.time)).gaps == ()
