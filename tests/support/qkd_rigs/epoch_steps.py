"""Steps on a `SeedingCluster`: create a key, rotate the root, and lose a root store."""

import secrets
from collections.abc import Sequence

from msgspec.structs import replace

from ledgers.ledger_world import request
from qkd_rigs.seeding_cluster import NODES, SeedingCluster
from qkms_node.keys.hierarchy.version import VersionBinding, unwrap_version, wrap_version
from qkms_node.keys.secret import VersionSecret
from qkms_node.ledger import commands as c
from qkms_node.ledger.keys.records import VersionRecord

MATERIAL = bytes(range(32))


def propose(cluster: SeedingCluster, command: c.AnyCommand) -> c.Outcome:
    outcome = c.decode_outcome(cluster.store.apply(0, cluster.now_ms, c.encode_command(command)))
    assert not outcome.code, outcome
    return outcome


def create(cluster: SeedingCluster, key_id: str, *, refuse_relays: bool = False, max_qber: float = 0.0) -> None:
    """Creates a key with MATERIAL, wrapped by a site that holds the active root."""
    root = cluster.root(cluster.active)
    site = next(site for site in cluster.sites.values() if site.roots.holds(root))
    bound = VersionBinding(key_id, 1, "AES_256_GCM", root.epoch)
    wrapped = wrap_version(site.roots.kek(root), VersionSecret(MATERIAL), bound, secrets.token_bytes(12))
    new = c.NewVersion(1, root.epoch, wrapped, b"check")
    command = c.CreateKey(request(), key_id, "AES_256_GCM", 0, 30_000, {}, new)
    propose(cluster, replace(command, refuse_relays=refuse_relays, max_qber=max_qber))


def version(cluster: SeedingCluster, key_id: str) -> VersionRecord:
    with cluster.store.view() as state:
        return state.versions[key_id, 1]


def material(cluster: SeedingCluster, node: str, key_id: str) -> bytes:
    """Returns the material as opened by a node."""
    record = version(cluster, key_id)
    kek = cluster.sites[node].roots.kek(cluster.root(record.epoch))
    bound = VersionBinding(key_id, 1, "AES_256_GCM", record.epoch)
    return bytes(unwrap_version(kek, record.wrapped, bound).reveal())


async def turns(cluster: SeedingCluster, number: int, only: Sequence[str] = NODES, leader: str = "node-1") -> None:
    for _ in range(number):
        await cluster.turn(only=only, leader=leader)


def rotate(cluster: SeedingCluster) -> None:
    propose(cluster, c.RequestRoot(request(), cluster.active))


def lose_store(cluster: SeedingCluster, node: str) -> None:
    (cluster.folder / node / "roots.sealed").unlink()
    cluster.restart(node)
