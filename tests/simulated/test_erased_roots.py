"""The steps of docs/develop/erasure.md end every way from the Raft log to the root that wrapped an erased key."""

from contextlib import suppress

import pytest

from qkms.crypto.hybrid_encryption import decrypt_with
from qkms.crypto.kem import HybridCiphertext
from qkms.crypto.recovery import root_purpose
from qkms.errors import CryptoError
from qkms_chaos.simulation.cluster.configuration import CLUSTER_ID
from qkms_client.backups.backup_file import join_share_texts
from qkms_node.keys.hierarchy.root_envelope import Binding, RootEnvelope, unwrap_root
from simulations.directed import simulated, wait_for_root
from simulations.joining import add_voter, remove

pytestmark = [pytest.mark.node, pytest.mark.slow]


def can_shares_open(records, shares):
    key = join_share_texts(shares.texts[:3])
    for sealed in {root.recovery_sealed for root in records}:
        with suppress(CryptoError):
            decrypt_with(key.private, sealed, root_purpose(CLUSTER_ID, key.set_id, 1))
            return True
    return False


def can_node_open(records, host):
    for node, each in {pair for root in records for pair in root.shares.items()}:
        envelope = RootEnvelope(HybridCiphertext(each.mlkem_ciphertext, each.x25519_public), each.sealed)
        binding = Binding(CLUSTER_ID, 1, each.leader_id, node, "")
        with suppress(CryptoError):
            unwrap_root(envelope, binding, host.node.base.roots.envelope_key, None)
            return True
    return False


@simulated(spares=3, policy="pqc_only")
async def test_only_new_shares_and_new_nodes_cannot_open_an_old_root(sim):
    records = [sim.truth.roots[1]]  # all that a replay of the log shows of this root
    sim.truth.listeners.append(lambda command, outcome, state: records.append(state.roots[1]))
    kms = sim.operator
    old_shares = await kms.init_recovery(5, 3)
    await kms.create_key("kept")
    kept = await kms.encrypt("kept", b"address")

    await kms.rotate_root()
    await wait_for_root(sim, 2)
    assert await sim.wait_until(lambda: not sim.truth.roots[1].recovery_sealed, 600)
    assert (await kms.get_recovery(sim.leader.name)).epochs == (2,)
    assert can_shares_open(records, old_shares)
    assert any(can_node_open(records, host) for host in sim.members)

    new_shares = await kms.init_recovery(5, 3, replace=old_shares.set_id)
    for old, new in zip(sim.plan.machines[:3], sim.plan.machines[3:], strict=True):
        await add_voter(sim, new)
        await remove(sim, old)
    assert not can_shares_open(records, new_shares)
    assert not any(can_node_open(records, host) for host in sim.members)
    assert (await kms.decrypt("kept", kept)).plaintext == b"address"
