"""The audit of every node verifies, on its disk and in an export; altered and missing records are located."""

import asyncio
import json

import pytest

from qkms.audit import number_of
from qkms_client import AuditChain, errors
from qkms_client.formats import audit_export
from simulations.directed import simulated, wait_for_root
from simulations.proposals import wait_for_agreement

pytestmark = [pytest.mark.node, pytest.mark.slow]


async def anchor_all(sim):
    for number in range(3):
        await sim.operator.create_key(f"key-{number}")
    for node in sim.hosts:
        for _ in range(3):
            await sim.operator.list_members(node)
        assert (await sim.operator.anchor_audit(node)).node_id == node
    await wait_for_agreement(sim)


def list_call_files(host):
    return sorted((host.config.node.data_dir / "audit").glob("calls-*.jsonl"))


def alter_third_record(data):
    """Flips a bit of the record. Returns its number."""
    lines = data.splitlines(keepends=True)
    data[len(lines[0]) + len(lines[1]) + 40] ^= 1
    return number_of(bytes(lines[2]))


async def export(sim, folder):
    operator = sim.operator
    heads = [await operator.audit_heads(node) for node in sim.hosts]
    assert len({(head.mutations_length, head.mutations_head) for head in heads}) == 1
    anchors, keys = await operator.list_anchors()
    files = {"mutations.jsonl": operator.query_audit(AuditChain.MUTATIONS)}
    for node in sim.hosts:
        files[audit_export.calls_file(node)] = operator.query_audit(AuditChain.CALLS, node=node)
    for name, records in files.items():
        (folder / name).write_bytes(b"".join([record.line + b"\n" async for record in records]))
    audit_export.write_anchors(folder, (await operator.status()).cluster_id, keys, anchors, heads)


def list_broken(verdicts):
    return [verdict.broken_record for verdict in verdicts if not verdict.intact]


@simulated(policy="pqc_only")
async def test_the_audit_of_every_node_verifies_and_an_altered_byte_is_located(sim):
    await anchor_all(sim)
    for host in sim.members:
        verdicts = await sim.operator.verify_audit(host.name)
        assert list_broken(verdicts) == []
        assert {verdict.chain: verdict.anchors for verdict in verdicts}["calls"] >= 1
        data = host.disk.lookup(str(list_call_files(host)[0])).data
        number = alter_third_record(data)
        assert list_broken(await sim.operator.verify_audit(host.name)) == [number]
        alter_third_record(data)
        assert list_broken(await sim.operator.verify_audit(host.name)) == []


@simulated(policy="pqc_only")
async def test_an_export_verifies_and_altered_or_missing_records_are_located(sim, tmp_path):
    await anchor_all(sim)
    await export(sim, tmp_path)
    assert [verdict.problem for verdict in audit_export.check(tmp_path)] == [""] * 4

    exported = tmp_path / audit_export.calls_file("node-3")
    original = exported.read_bytes()
    number = alter_third_record(altered := bytearray(original))
    exported.write_bytes(altered)
    assert list_broken(audit_export.check(tmp_path)) == [number]

    exported.write_bytes(original.partition(b"\n")[2])
    [verdict] = [verdict for verdict in audit_export.check(tmp_path) if not verdict.intact]
    assert "is missing: the export should begin with it" in verdict.problem

    exported.unlink()
    [verdict] = [verdict for verdict in audit_export.check(tmp_path) if not verdict.intact]
    assert f"the export had the file {exported.name}" in verdict.problem
    assert audit_export.list_unexported(tmp_path) == []

    listing = tmp_path / audit_export.ANCHORS_FILE
    content = json.loads(listing.read_text())
    del content["first_records"][exported.name]
    content["heads"] = [head for head in content["heads"] if head["node_id"] != "node-3"]
    listing.write_text(json.dumps(content))
    assert audit_export.list_unexported(tmp_path) == ["node-3"]


@simulated(policy="pqc_only")
async def test_a_chain_truncated_before_its_anchor_raises_an_alarm_until_a_new_one_starts(sim):
    await anchor_all(sim)
    operator = sim.operator
    host = sim.hosts["node-1"]
    old = await operator.anchor_audit(host.name)
    file = str(list_call_files(host)[-1])
    with host.keep_down():
        await host.stop()
        image = host.disk.image()
        kept = [line for line in image[file].splitlines(keepends=True) if number_of(line) < old.length]
        host.disk.go_back(image | {file: b"".join(kept)})
    await wait_for_root(sim)
    await asyncio.sleep(2)
    assert "truncated" in (await operator.status(host.name)).audit
    with pytest.raises(errors.AuditBroken):
        await operator.anchor_audit(host.name)
    assert list_broken(await operator.verify_audit(host.name))

    with host.keep_down():  # as the alarm advises
        await host.stop()
        host.disk.go_back({name.replace("/audit/", "/damaged/"): data for name, data in host.disk.image().items()})
    await wait_for_root(sim)
    new = await operator.anchor_audit(host.name)
    assert new.key_id != old.key_id
    assert (await operator.status(host.name)).audit == ""
    assert list_broken(await operator.verify_audit(host.name)) == []
    assert {old.key_id, new.key_id} <= {key.key_id for key in (await operator.list_anchors(host.name))[1]}


async def restart_with_a_new_audit_key(sim, host, change=lambda image: image):
    """A node gets a new key after each start in seal mode `peers`. `change` alters the files of its disk."""
    with host.keep_down():
        await host.stop()
        image = {name: data for name, data in host.disk.image().items() if not name.endswith("/audit/key.sealed")}
        host.disk.go_back(change(image))
    await wait_for_root(sim)
    await asyncio.sleep(2)
    await wait_for_agreement(sim)


@pytest.mark.parametrize(("fault", "keys"), [("none", 2), ("truncated", 1), ("truncated", 2), ("moved aside", 1)])
@simulated(policy="pqc_only")
async def test_the_anchors_of_an_earlier_audit_key_still_count(sim, tmp_path, fault, keys):
    """With two earlier keys, the truncation removes every record that the second one has anchored."""
    await anchor_all(sim)
    operator = sim.operator
    host = sim.hosts["node-1"]
    old = await operator.anchor_audit(host.name)
    last_kept = old.length - 1
    if keys == 2:
        last_kept = old.length
        await restart_with_a_new_audit_key(sim, host)
        old = await operator.anchor_audit(host.name)
    file = str(list_call_files(host)[-1])

    def damage(image):
        if fault == "truncated":
            lines = image[file].splitlines(keepends=True)
            return image | {file: b"".join(line for line in lines if number_of(line) <= last_kept)}
        if fault == "moved aside":
            return {name.replace("/audit/", "/aside/"): data for name, data in image.items()}
        return image

    await restart_with_a_new_audit_key(sim, host, damage)
    await export(sim, tmp_path)

    assert (await operator.audit_heads(host.name)).calls.key_id != old.key_id
    assert bool((await operator.status(host.name)).audit) == (fault == "truncated")
    for verdicts in (await operator.verify_audit(host.name), audit_export.check(tmp_path)):
        assert [last_kept < number <= old.length for number in list_broken(verdicts)] == [True] * (
            fault == "truncated"
        )
        assert any(verdict.other_anchors for verdict in verdicts) == (fault == "moved aside")
