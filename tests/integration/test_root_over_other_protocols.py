"""Roots seeded with QKD keys that arrive over SKIP, and with keys from files."""

import base64
import json
import os
from collections.abc import Callable
from contextlib import AbstractContextManager
from itertools import combinations
from pathlib import Path

import pytest

from qkms_client.types import Grade
from qkms_dev.cluster.network import HOST
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.world import World
from real_clusters import unhurried

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

NODES = ("node-1", "node-2", "node-3")
KMES = ("kme-1", "kme-2", "kme-3")
SETTINGS: dict[str, dict[str, object]] = {"node": {"qkd": unhurried.QKD, "root": {"retry_ms": 300}}}


def seeded(world: World) -> tuple[str, ...]:
    """Waits for the first root epoch and uses it; returns the ids of its QKD keys."""
    roots = [s.root for s in world.observer.wait_root(1, Grade.QKD_PQC).values() if s.root]
    assert {root.grade for root in roots} == {Grade.QKD_PQC}
    world.payments.create_key("early")
    sealed = world.payments.encrypt("early", b"attack at dawn")
    assert sealed.grade is Grade.QKD_PQC
    assert world.ledger.decrypt("early", sealed.ciphertext).plaintext == b"attack at dawn"
    return roots[0].qkd_key_ids


def test_a_root_epoch_is_seeded_over_skip(make_world: Callable[..., AbstractContextManager[World]]) -> None:
    overrides = dict(SETTINGS)
    for i, port in enumerate(free_ports(2), 1):
        overrides[f"kme-{i}"] = {"skip": {"listen": f"{HOST}:{port}"}}
        overrides[f"node-{i}"] = {"qkd": {"protocol": "skip", "kme_url": f"https://{HOST}:{port}"}}
    with make_world(nodes=2, overrides=overrides) as world:
        used = seeded(world)
        lines = [json.loads(line) for line in world.logged().splitlines()]
        links = [link for link in world.operator.list_links() if link.error == ""]
        assert links
        # SKIP does not report the number of keys, and it must not be invented.
        assert {link.stored_key_count for link in links} == {None}
    assert len(used) == 1
    drawn = {line["key_ids"][0]: line.get("protocol") for line in lines if line["event"] == "keys.drawn"}
    collected = {line["key_ids"][0]: line.get("protocol") for line in lines if line["event"] == "keys.collected"}
    assert set(drawn.values()) == set(collected.values()) == {"skip"}
    assert set(used) <= {key_id.replace("-", "") for key_id in drawn.keys() & collected.keys()}


def key_files(home: Path) -> dict[str, dict[str, object]]:
    """Creates folders with the same 16 keys at both ends of every pair; returns the overrides for the nodes."""
    for here, there in combinations(NODES, 2):
        keys = {f"{here}.{there}.{i}": os.urandom(32) for i in range(16)}
        for local, peer in ((here, there), (there, here)):
            folder = home / local / peer
            folder.mkdir(parents=True, mode=0o700)
            for key_id, key in keys.items():
                file = folder / f"{key_id}.json"
                file.touch(mode=0o600)
                file.write_text(json.dumps({"key_ID": key_id, "key": base64.b64encode(key).decode()}))
    return {node: {"qkd": {"protocol": "files", "kme_url": None, "folder": str(home / node)}} for node in NODES}


def test_a_root_epoch_is_seeded_from_files_without_any_kme(
    make_world: Callable[..., AbstractContextManager[World]], tmp_path: Path
) -> None:
    with make_world(overrides=SETTINGS | key_files(tmp_path), without=KMES) as world:
        used = seeded(world)
    # One for each node that had registered when the epoch was made: both others, unless one started late.
    assert len(used) in (1, 2)
    for key_id in used:
        # Both ends have consumed the key, and no other node has it.
        spent = [file for file in tmp_path.glob("*/*/spent") if key_id in file.read_text().split()]
        assert len(spent) == 2
        assert list(tmp_path.glob(f"*/*/{key_id}.*")) == []
