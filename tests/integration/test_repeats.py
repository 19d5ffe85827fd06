"""Every command and SDK method with a request id replays in a new process, whatever became of its subject."""

import asyncio
import inspect
import json
import os
import sys
from dataclasses import replace
from datetime import timedelta

import pytest

from one_node.local_node import ALICE, BOB
from one_node.signing_node import is_served, issue
from one_node.signing_node import node as node
from qkms_client import AuditChain, Client, DeclaredTopology, RootPolicy, Rule, Site, VersionState
from qkms_client.cli.main import main
from qkms_dev.cluster.waits import patient
from runbooks.command_tree import commands
from sdk_programs import restarted_job
from sdk_rigs.profile_files import write_profile

pytestmark = [pytest.mark.node, pytest.mark.slow]

# A transfer needs a second node, and a session a peer: see simulated/test_every_mutation_has_one_effect.py.
# A partner needs a link: see simulated/test_partners.py.
# A selection is listed anew by each run: see unit/qkms_client/test_many_keys.py.
NOT_HERE = {
    "commands": {"cluster transfer", "keys retire"},
    "sdk": {"transfer_leadership", "close_session", "query_audit", "search_audit", "stage_partner_version"}
    | {"rotate_keys", "disable_keys", "enable_keys", "update_keys", "retire_older_versions", "_change_each"},
}
# What docs/internals/consistency.md lists as different in a repeat.
CURRENT = {
    "sites": {"topology"},
    "root policy": {"topology"},
    "set_topology": {"sites", "links", "root_policy", "declared", "revision"},
    "cert revoke": {"impact"},
    "revoke_certificates": {"impact"},
    "cluster add": {"token", "command"},
}


async def run_job(folder, interface, run, listener, hash_seed):
    environment = os.environ | {"QKMS_PROFILE": str(folder / "profile.toml"), "PYTHONHASHSEED": str(hash_seed)}
    job = await asyncio.create_subprocess_exec(
        sys.executable, restarted_job.__file__, interface, run, listener, cwd=folder, env=environment, stdout=-1
    )
    output, _ = await asyncio.wait_for(job.communicate(), patient(60))
    assert job.returncode == 0
    results = json.loads(output)
    assert not [each for each in results if isinstance(each[1], dict) and "failed" in each[1]]
    return results


def strip(value, ignored=frozenset()):
    if not isinstance(value, dict):
        return value
    return {name: strip(each) for name, each in value.items() if name not in {"header", "replayed", *ignored}}


def list_comparable(results):
    def find_ignored(step):
        return next((fields for start, fields in CURRENT.items() if step.startswith(start)), ())

    # A deletion of the SDK returns only whether it is a replay.
    comparable = [
        (step, result) for step, result in results if not ("--gradual" in step or result in (True, False))
    ]
    return [(step, strip(result, find_ignored(step))) for step, result in comparable]


async def change_subjects(kms):
    """Afterwards, most steps would take effect again."""
    await kms.abort_version("k", 5)
    await kms.rotate_key("k")
    await kms.update_key("k", labels={"a": "later"}, required_context=["later"])
    await kms.disable_key("k")
    await kms.rotate_key("signer", immediately=True)
    await kms.create_policy("p", [Rule(("keys.watch",), keys=("*",))])
    await kms.create_role("r", principals=["later"], policies=["p"])
    await kms.create_tenant("t")
    await kms.create_issuer("i", url="https://localhost:2", audience="a", claims={"sub": "c"}, principal=BOB.uri)
    await kms.add_member("node-3", "127.0.0.1:3", "127.0.0.1:4", site="west")
    sites = Site("west", ("node-2", "node-3")), Site("east", ("node-1",))
    declared = DeclaredTopology(sites, preferred_site="east", root_policy=RootPolicy.PREFER_QKD)
    await kms.set_topology(declared, expected_revision=(await kms.get_topology()).revision)


async def delete_subjects(kms):
    for key in ("k", "signer"):
        await kms.enable_key(key)
        for version in await kms.list_versions(key):
            if version.state is VersionState.ACTIVE:
                await kms.disable_version(version)
            if version.state is not VersionState.DESTROYED:
                await kms.destroy_version(version, grace=timedelta())
        await kms.delete_key(key)
    for kind, name in (("role", "r"), ("policy", "p"), ("tenant", "t"), ("issuer", "i")):
        await getattr(kms, f"delete_{kind}")(name)
    await kms.remove_member("node-3")
    topology = await kms.get_topology()
    declared = replace(topology.declared, sites=(Site("north", ("node-1", "node-2")),), preferred_site="")
    await kms.set_topology(declared, expected_revision=topology.revision)


def list_repeatable(interface):
    if interface == "commands":
        return {name for name, each in commands(main) if any(p.name == "request_id" for p in each.params)}
    methods = inspect.getmembers(Client, inspect.isfunction)
    return {name for name, each in methods if "request_id" in inspect.signature(each).parameters}


async def list_effects(kms):
    return [each.request_id async for each in kms.query_audit(AuditChain.MUTATIONS, principal=ALICE.uri)]


@pytest.mark.parametrize(("interface", "listener"), [("commands", "rpc"), ("sdk", "rpc"), ("sdk", "crypto")])
async def test_a_repeat_gives_its_first_result_and_has_no_effect(node, tmp_path, interface, listener):
    write_profile(node.profile(), tmp_path / "profile.toml")
    stolen = issue(node, BOB, tmp_path / "stolen")
    assert await is_served(stolen)
    first = await run_job(tmp_path, interface, "first", listener, 1)
    rotations = node.admin.query_audit(AuditChain.CALLS, method="RotateKey")
    assert {each.listener async for each in rotations} == {listener}
    missing = {name for name in list_repeatable(interface) if not any(step.startswith(name) for step, _ in first)}
    assert missing == NOT_HERE[interface]

    successor = issue(node, BOB, tmp_path / "successor")
    assert await is_served(successor)
    for seed, disturb in enumerate((change_subjects, delete_subjects), start=2):
        await disturb(node.admin)
        before = await list_effects(node.admin)
        assert len(before) > 40
        again = await run_job(tmp_path, interface, "again", listener, seed)
        assert list_comparable(again) == list_comparable(first)
        assert await list_effects(node.admin) == before
        [then], [now] = ([each["impact"] for _, each in run if "impact" in str(each)] for run in (first, again))
        assert now["revoked"] == then["revoked"]
        assert (len(now["revoked"]), len(now["remaining"])) == (1, 1)
    assert (await is_served(stolen), await is_served(successor)) == (False, True)
