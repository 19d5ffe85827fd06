"""A policy set at one node applies on all; every node's audit verifies, and an altered byte is located."""

from collections.abc import Callable
from pathlib import Path

import grpc
import pytest

from qkms.audit import number_of
from qkms.v1 import common_pb2, crypto_pb2
from qkms.v1.crypto_pb2_grpc import CryptoServiceStub
from qkms_client import AuditChain, AuditVerdict, Rule, errors
from qkms_client.formats import audit_export
from qkms_client.types.access import AuditHeads
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from qkms_dev.cluster.world import World
from refusal import refusal_of

pytestmark = pytest.mark.cluster


def test_a_policy_set_at_one_node_applies_on_every_node(
    healthy: World, new_key_id: Callable[[], str], channel_to: Callable[[str], grpc.Channel]
) -> None:
    key, operator = new_key_id(), healthy.operator
    healthy.payments.create_key(key)
    nodes = {node: CryptoServiceStub(channel_to(node)) for node in healthy.nodes}
    request = crypto_pb2.EncryptRequest(
        name=f"keys/{key}",
        plaintext=b"attack at dawn",
        consistency=common_pb2.Consistency(level=common_pb2.LINEARIZABLE),
    )
    for stub in nodes.values():
        stub.Encrypt(request, timeout=patient(10))
    operator.create_policy(key, [Rule(("crypto.encrypt",), (key,), allow=False)])
    role = operator.create_role(key, principals=[healthy.payments.principal], policies=[key])
    # A linearizable call is checked against a ledger that has the policy, on every node.
    for node, stub in nodes.items():
        refused = refusal_of(lambda stub=stub: stub.Encrypt(request, timeout=patient(10)))
        assert refused.reason == "PERMISSION_DENIED", node
    found = operator.explain_policy(healthy.payments.principal, "crypto.encrypt", key)
    assert (found.allowed, found.rule) == (False, f"roles/{key}/policies/{key}/rules/0")
    operator.delete_role(role)
    for stub in nodes.values():
        stub.Encrypt(request, timeout=patient(10))
    denied = {
        node: [
            r.resource
            for r in operator.query_audit(
                AuditChain.CALLS, node=node, method="CryptoService/Encrypt", code="PERMISSION_DENIED"
            )
        ]
        for node in healthy.nodes
    }
    assert all(f"keys/{key}" in resources for resources in denied.values()), denied


def test_the_audit_of_every_node_verifies_and_an_altered_byte_is_located(
    healthy: World, new_key_id: Callable[[], str], tmp_path: Path
) -> None:
    key, operator = new_key_id(), healthy.operator
    healthy.payments.create_key(key)
    for node in healthy.nodes:
        assert operator.anchor_audit(node).node_id == node
    for node in healthy.nodes:
        verdicts = {v.chain: v for v in operator.verify_audit(node)}
        assert all(v.intact for v in verdicts.values()), verdicts
        assert verdicts["calls"].anchors >= 1

    def same_heads() -> list[AuditHeads]:
        found = [operator.audit_heads(node) for node in healthy.nodes]
        if len({(head.mutations_length, head.mutations_head) for head in found}) != 1:
            raise NotYet(str(found))
        return found

    heads = wait_for("one chain of mutations", same_heads, 10)

    anchors, keys = operator.list_anchors()
    for chain, source, name in (
        (AuditChain.MUTATIONS, None, "mutations.jsonl"),
        *((AuditChain.CALLS, node, audit_export.calls_file(node)) for node in healthy.nodes),
    ):
        lines = [r.line for r in operator.query_audit(chain, node=source, page_size=1_000)]
        (tmp_path / name).write_bytes(b"".join(line + b"\n" for line in lines))
    audit_export.write_anchors(tmp_path, operator.status().cluster_id, keys, anchors, heads)
    assert [v.problem for v in audit_export.check(tmp_path)] == [""] * (1 + len(healthy.nodes))

    node = healthy.nodes[-1]
    on_disk = sorted((healthy.cluster.layout.home(node) / "data" / "audit").glob("calls-*.jsonl"))[0]
    checks: list[tuple[Path, Callable[[], list[AuditVerdict]]]] = [
        (on_disk, lambda: operator.verify_audit(node)),
        (tmp_path / audit_export.calls_file(node), lambda: audit_export.check(tmp_path)),
    ]
    for path, check in checks:
        with path.open("r+b") as file:
            lines = [file.readline() for _ in range(3)]
            place = len(lines[0]) + len(lines[1]) + 40
            file.seek(place)
            old = file.read(1)
            file.seek(place)
            file.write(bytes([old[0] ^ 0x01]))
            file.flush()
            broken = [v for v in check() if not v.intact]
            assert [v.broken_record for v in broken] == [number_of(lines[2])], broken
            file.seek(place)
            file.write(old)
    assert all(v.intact for v in operator.verify_audit(node))

    exported = tmp_path / audit_export.calls_file(node)
    exported.write_bytes(b"".join(exported.read_bytes().splitlines(keepends=True)[1:]))
    [verdict] = [v for v in audit_export.check(tmp_path) if not v.intact]
    assert "is missing: it was the first one exported" in verdict.problem


def test_a_chain_truncated_before_its_anchor_raises_an_alarm_until_a_new_one_starts(healthy: World) -> None:
    operator, node = healthy.operator, healthy.nodes[0]
    folder = healthy.cluster.layout.home(node) / "data" / "audit"
    old = operator.anchor_audit(node)
    assert healthy.cluster.nodes[node].terminate() == 0
    file = sorted(folder.glob("calls-*.jsonl"))[-1]
    lines = file.read_bytes().splitlines(keepends=True)
    assert number_of(lines[-1]) >= old.length
    file.write_bytes(b"".join(line for line in lines if number_of(line) < old.length))
    healthy.cluster.start_members([node])

    def alarmed() -> None:
        if "truncated" not in operator.status(node).audit:
            raise NotYet("the status reports no audit problem")

    wait_for("an alarm", alarmed, 20)
    with pytest.raises(errors.AuditBroken):
        operator.anchor_audit(node)
    assert not all(v.intact for v in operator.verify_audit(node))

    # Follows the alarm's advice: starts a new chain with a new key, and keeps the old one.
    assert healthy.cluster.nodes[node].terminate() == 0
    folder.rename(folder.with_name("audit-damaged"))
    healthy.cluster.start_members([node])
    healthy.observer.wait_agreement()
    new = operator.anchor_audit(node)
    assert new.key_id != old.key_id
    assert operator.status(node).audit == ""
    assert all(v.intact for v in operator.verify_audit(node))
    assert {old.key_id, new.key_id} <= {key.key_id for key in operator.list_anchors(node)[1]}
