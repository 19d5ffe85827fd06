"""A cluster with two KMEs per site and prefetching nodes: roots are still seeded when KMEs fail."""

import json
import sqlite3
import sys
import tomllib
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path

import pytest
import tomli_w

import unhurried
from qkms.pki.development import Identity
from qkms_client.types import Grade, Link
from qkms_dev.cluster.config import overlay_file
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.network import HOST
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.waits import NotYet, wait_for
from qkms_dev.cluster.world import World

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

WAITS_S = 20.0
SECOND = {"kme-1": "kme-1b", "kme-2": "kme-2b", "kme-3": "kme-3b"}


class SecondKmes:
    """Adds a second KME at each site.

    These are linked with each other but not with the first ones; nodes use both.
    """

    def __init__(self, prefetch: dict[str, object] | None = None) -> None:
        self.processes: dict[str, Process] = {}
        self._prefetch = prefetch

    def add_to(self, cluster: Cluster) -> None:
        """Writes their configurations next to the first ones, and starts them."""
        layout = cluster.layout
        ports = dict(zip(SECOND, zip(*[iter(free_ports(2 * len(SECOND)))] * 2, strict=True), strict=True))
        for first, second in SECOND.items():
            table = tomllib.loads(layout.config(first).read_text())
            listen, link_listen = (f"{HOST}:{port}" for port in ports[first])
            home = layout.folder / second
            home.mkdir()
            tls = cluster.authority.issue(Identity("kme", second), addresses=(HOST,)).table()
            table["kme"] |= {"id": second, "listen": listen, "link_listen": link_listen, "data_dir": str(home)}
            table["tls"] = tls
            table["saes"] = [{"id": sae["id"], "kme": SECOND[sae["kme"]]} for sae in table["saes"]]
            for link in table["links"]:
                link["peer_address"] = f"{HOST}:{ports[link['peer']][1]}"
                link["peer"] = SECOND[link["peer"]]
            config = home / "kme.toml"
            config.write_text(tomli_w.dumps(table))
            command = [sys.executable, "-m", "qkms_qkd.kme", "serve", "--config", str(config)]
            self.processes[second] = Process(second, command, home / "log")
            self.processes[second].start()
            node = layout.site(first).node
            kmes = [
                {"kme_id": second, "priority": 20, "kme_url": f"https://{listen}"},
                {"kme_id": first, "priority": 10, "kme_url": f"https://{cluster.network.etsi014(node, first)}"},
            ]
            qkd = {**unhurried.QKD, "kme_id": None, "kme_url": None, "kmes": kmes, "retry_ms": 600}
            qkd |= {"prefetch": self._prefetch} if self._prefetch else {}
            overrides = {node: {"raft": unhurried.RAFT, "qkd": qkd, "root": {"retry_ms": 300}}}
            overlay_file(layout.config(node), overrides, node)
        for process in self.processes.values():
            process.wait_ready(lambda process=process: self._ready(process))

    def stop(self) -> None:
        for process in self.processes.values():
            process.kill()

    def drawn(self) -> set[str]:
        """Ids of the keys that these KMEs have delivered to a master."""
        # Without what follows the last line end: a line that is still being written can be seen in part.
        logs = [process.log.read_text().rpartition("\n")[0] for process in self.processes.values()]
        lines = [json.loads(line) for log in logs for line in log.splitlines()]
        return {key_id for line in lines if line["event"] == "keys.drawn" for key_id in line["key_ids"]}

    def _ready(self, process: Process) -> None:
        if "kme.ready" not in process.log.read_text():
            raise NotYet("it is not ready")


def root_keys(world: World, epoch: int) -> set[str]:
    """The QKD keys of the active root, which must have at least this epoch and grade QKD+PQC."""
    status = next(iter(world.observer.wait_root(epoch, Grade.QKD_PQC).values()))
    assert status.root is not None
    return set(status.root.qkd_key_ids)


def rotated(world: World) -> set[str]:
    """Requests another root and returns its QKD keys."""
    status = world.operator.status()
    assert status.root is not None
    world.operator.rotate_root(expected_epoch=status.root.epoch)
    return root_keys(world, status.root.epoch + 1)


def served(world: World, node: str, kme: str) -> list[Link]:
    """Waits until this KME serves every link of the node; returns the links."""

    def probe() -> list[Link]:
        links = world.observer.links(node)
        if not links or any({k.kme_id for k in link.kmes if k.serves} != {kme} for link in links):
            raise NotYet(str(links))
        return links

    return wait_for(f"{kme} to serve {node}", probe, WAITS_S)


MakeWorld = Callable[..., AbstractContextManager[World]]


def test_the_second_kme_serves_only_while_the_first_is_down(
    make_world: MakeWorld,
) -> None:
    second = SecondKmes()
    try:
        with make_world(prepared=second.add_to) as world:
            root_keys(world, 1)
            leader = world.observer.wait_leader()
            mine = world.cluster.layout.site(leader).kme
            served(world, leader, mine)
            assert not rotated(world) & second.drawn()
            world.cluster.member(mine).kill()
            assert rotated(world) <= second.drawn(), "every key must come from the second KMEs"

            def unreachable() -> list[Link]:
                links = served(world, leader, SECOND[mine])
                # At first, the answer that the kill cut off is reported.
                if any("KME_UNREACHABLE" not in link.kmes[0].error for link in links):
                    raise NotYet(str(links))
                return links

            for link in wait_for(f"{mine} to be unreachable", unreachable, WAITS_S):
                assert [(kme.kme_id, kme.serves) for kme in link.kmes] == [(mine, False), (SECOND[mine], True)]
                assert link.error == ""
            world.cluster.start_members([mine])
            served(world, leader, mine)
            assert not rotated(world) & second.drawn()
    finally:
        second.stop()


@pytest.mark.soak
def test_prefetched_keys_survive_a_kill_and_seed_the_root_without_a_kme_at_the_leader(
    make_world: MakeWorld,
) -> None:
    second = SecondKmes({"low": 2, "high": 3, "max_age_ms": 600_000})
    try:
        with make_world(prepared=second.add_to) as world:
            root_keys(world, 1)
            leader = world.observer.wait_leader()
            follower = world.others(leader)[0]
            database = world.cluster.layout.home(follower) / "data" / "prefetch" / "prefetch.sqlite"
            wait_for("prefetched keys", lambda: waiting(database), WAITS_S)
            world.cluster.member(follower).kill()
            before = waiting(database)
            world.cluster.start_members([follower])
            wait_for("the keys to be available again", lambda: ahead(world, follower), WAITS_S)
            assert before & waiting(database)
            mine = world.cluster.layout.site(leader := world.observer.wait_leader()).kme
            wait_for("keys at the leader", lambda: ahead(world, leader), WAITS_S)
            held = waiting(world.cluster.layout.home(leader) / "data" / "prefetch" / "prefetch.sqlite")
            world.cluster.member(mine).kill()
            second.processes[SECOND[mine]].kill()
            assert rotated(world) <= held
    finally:
        second.stop()


def waiting(database: Path) -> set[str]:
    """Ids of the keys in a node's prefetch file."""
    if not database.exists():
        raise NotYet("there is no file")
    connection = sqlite3.connect(f"file:{database}?mode=ro", uri=True)
    try:
        found = {key_id for (key_id,) in connection.execute("SELECT key_id FROM keys")}
    except sqlite3.OperationalError as error:
        raise NotYet(str(error)) from None
    finally:
        connection.close()
    if not found:
        raise NotYet("no key")
    return found


def ahead(world: World, node: str) -> None:
    counts = [link.prefetched_key_count for link in world.observer.links(node)]
    if len(counts) != 2 or min(counts) < 1:
        raise NotYet(str(counts))
