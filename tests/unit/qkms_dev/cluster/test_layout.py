"""The folder of a cluster records its ports, from which the configurations are generated."""

import socket
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest
import tomli_w
from msgspec.structs import astuple

from qkms.pki.development import DevelopmentPki
from qkms_dev.cluster import ports
from qkms_dev.cluster.config import crypto_address, overlaid, write_all
from qkms_dev.cluster.layout import LayoutError, open_layout, with_free_ports
from qkms_dev.cluster.network import Loopback
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.topology import full_mesh
from qkms_node.config.node import load
from real_clusters.dev_layout import write_layout


class Detour(Loopback):
    """A network in which node-2 reaches node-1's Raft listener through a proxy."""

    def raft(self, caller: str, target: str) -> str:
        return "127.0.0.1:1" if (caller, target) == ("node-2", "node-1") else super().raft(caller, target)


def test_reopening_gives_the_same_members_and_ports(tmp_path: Path) -> None:
    first = open_layout(tmp_path, nodes=5)
    assert open_layout(tmp_path) == first
    assert first.nodes == ("node-1", "node-2", "node-3", "node-4", "node-5")
    ports = [port for own in (*first.node_ports.values(), *first.kme_ports.values()) for port in astuple(own)]
    assert len(set(ports)) == len(ports) == 60


def test_another_size_is_refused(tmp_path: Path) -> None:
    open_layout(tmp_path, nodes=3)
    with pytest.raises(LayoutError, match="holds a cluster of 3 nodes, not 5"):
        open_layout(tmp_path, nodes=5)


@pytest.mark.parametrize("nodes", [0, 10, -1])
def test_an_impossible_size_is_refused(tmp_path: Path, nodes: int) -> None:
    with pytest.raises(LayoutError, match="has 1 to 9 nodes"):
        open_layout(tmp_path, nodes=nodes)


def test_a_damaged_record_is_reported_with_the_remedy(tmp_path: Path) -> None:
    (tmp_path / "cluster.toml").write_text("sites = 3")
    with pytest.raises(LayoutError, match="start over"):
        open_layout(tmp_path)


def test_a_folder_has_one_driver_at_a_time(tmp_path: Path) -> None:
    layout = open_layout(tmp_path)
    with layout.held(), pytest.raises(LayoutError, match="is in use by process"), layout.held():
        pass
    with layout.held():
        pass


def test_every_node_configuration_is_accepted_by_the_node(tmp_path: Path) -> None:
    layout = write_layout(tmp_path)
    for node in layout.nodes:
        config = load(layout.config(node))
        assert config.me.id == node
        assert len(config.cluster.members) == 3
        assert config.qkd is not None
        assert config.qkd.kme_id == node.replace("node", "kme")


def test_a_kme_knows_every_sae_and_has_a_link_to_every_other_kme(tmp_path: Path) -> None:
    layout = write_layout(tmp_path)
    table = tomllib.loads(layout.config("kme-2").read_text())
    assert [link["peer"] for link in table["links"]] == ["kme-1", "kme-3"]
    assert {sae["id"]: sae["kme"] for sae in table["saes"]} == {f"node-{n}": f"kme-{n}" for n in (1, 2, 3)}
    assert all(link["secret_bps"] > 70_000 and round(link["qber"], 3) == 0.033 for link in table["links"])


def test_profiles_of_operator_and_services_name_every_endpoint(tmp_path: Path) -> None:
    layout = write_layout(tmp_path)
    for path in (layout.profile, *map(layout.service_profile, layout.services)):
        table = tomllib.loads(path.read_text())
        assert list(table["endpoints"]) == ["node-1", "node-2", "node-3"]
        for file in ("ca", "certificate", "private_key"):
            assert Path(table[file]).is_file()
    assert table["certificate"].endswith("service/ledger.pem")


def test_a_single_direction_can_be_redirected(tmp_path: Path) -> None:
    layout = open_layout(tmp_path)
    write_all(layout, Detour(layout), DevelopmentPki(layout.pki), {})
    configs = {n: load(layout.config(n)) for n in layout.nodes}
    listener = f"127.0.0.1:{layout.node_ports['node-1'].raft}"
    assert configs["node-2"].raft.dial["node-1"] == "127.0.0.1:1"
    assert configs["node-3"].raft.dial["node-1"] == listener
    # The cluster's record of a member is the same everywhere.
    assert {m.raft_address for c in configs.values() for m in c.cluster.members if m.id == "node-1"} == {listener}


def test_overrides_reach_every_node_and_then_the_one_named(tmp_path: Path) -> None:
    layout = write_layout(
        tmp_path,
        {
            "node": {"root": {"policy": "prefer_qkd", "retry_ms": 10}},
            "node-2": {"root": {"policy": "pqc_only"}, "qkd": None},
        },
    )
    assert load(layout.config("node-1")).root.policy == "prefer_qkd"
    second = load(layout.config("node-2"))
    assert (second.root.policy, second.root.retry_ms, second.qkd) == ("pqc_only", 10, None)


def test_an_override_does_not_change_the_generated_table() -> None:
    table: dict[str, object] = {"a": {"b": 1}}
    assert overlaid(table, {"x": {"a": {"b": 2}}}, "x") == {"a": {"b": 2}}
    assert table == {"a": {"b": 1}}


def test_ports_are_free_and_different() -> None:
    chosen = free_ports(20)
    assert len(set(chosen)) == 20
    for port in chosen:
        socket.create_server(("127.0.0.1", port)).close()


@pytest.fixture
def own_locks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Locks apart from those of other test runs on this machine, which use the same ports."""
    locks = str(tmp_path / "ports")
    monkeypatch.setattr(ports, "LOCKS", locks)
    monkeypatch.setattr(ports, "_given", {})
    ports._locks.cache_clear()
    yield locks
    ports._locks.cache_clear()


def test_concurrent_processes_never_choose_the_same_port(own_locks: str) -> None:
    mine = range(19_000, 19_300)
    choose = (
        f"from qkms_dev.cluster import ports; ports.LOCKS = {own_locks!r}; "
        f"print(*ports.free_ports(80, {mine}), flush=True); input()"
    )
    with subprocess.Popen(
        [sys.executable, "-c", choose], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as other:
        assert other.stdout is not None
        theirs = {int(port) for port in other.stdout.readline().split()}
        assert len(theirs) == 80
        assert theirs.isdisjoint(free_ports(80, mine))
        other.communicate("\n")


def test_a_process_that_needs_more_ports_releases_the_oldest(own_locks: str) -> None:
    few = range(19_400, 19_600)
    assert {port for _ in range(20) for port in free_ports(50, few)} <= set(few)


def test_the_choice_of_ports_can_be_narrowed(own_locks: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("QKMS_PORTS", "21000-21049")
    chosen = free_ports(10) + free_ports(10)
    assert len(set(chosen)) == 20
    assert all(21_000 <= port <= 21_049 for port in chosen)
    for wrong in ("21000", "21000-", "9-10", "3000-2000", "a-b"):
        monkeypatch.setenv("QKMS_PORTS", wrong)
        with pytest.raises(ValueError, match="QKMS_PORTS"):
            free_ports(1)


def test_a_taken_port_is_not_offered() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(OSError, match="found only 0 of 1 free ports"):
            free_ports(1, within=range(port, port + 1))


def test_a_port_is_not_given_twice_if_it_is_the_only_one_asked_for() -> None:
    [port] = free_ports(1)
    with pytest.raises(OSError, match="found only 0 of 1 free ports"):
        free_ports(1, within=range(port, port + 1))


def test_ports_that_were_taken_meanwhile_are_replaced_where_that_is_possible(tmp_path: Path) -> None:
    layout = open_layout(tmp_path)
    first = layout.kme_ports["kme-1"]
    second = layout.node_ports["node-2"]
    with socket.create_server(("127.0.0.1", first.etsi014)):
        free = with_free_ports(layout)
    assert free.kme_ports["kme-1"].etsi014 != first.etsi014
    assert free.kme_ports["kme-1"].link == first.link
    assert (free.node_ports, free.kme_ports["kme-2"]) == (layout.node_ports, layout.kme_ports["kme-2"])
    assert open_layout(tmp_path) == free == with_free_ports(free)
    with (
        socket.create_server(("127.0.0.1", second.raft)),
        pytest.raises(LayoutError, match=f"port {second.raft} of node-2: stop it, or remove"),
    ):
        with_free_ports(free)


def test_folder_of_an_older_release_resumes_and_gets_crypto_ports(tmp_path):
    names = ("raft_port", "rpc_port", "etsi014_port", "link_port", "enrol_port")
    sites = [
        {"node": f"node-{n}", "kme": f"kme-{n}", **dict(zip(names, free_ports(5), strict=True))} for n in (1, 2)
    ]
    (tmp_path / "cluster.toml").write_text(tomli_w.dumps({"services": ["payments"], "sites": sites}))
    old = open_layout(tmp_path)
    assert old.topology == full_mesh(2)
    assert old.node_ports["node-2"].raft == sites[1]["raft_port"]
    assert old.kme_ports["kme-2"].link == sites[1]["link_port"]
    assert not crypto_address(old, Loopback(old), "node-1")
    new = with_free_ports(old)
    assert crypto_address(new, Loopback(new), "node-1") == f"127.0.0.1:{new.node_ports['node-1'].crypto}"
    assert open_layout(tmp_path) == new


def test_no_crypto_port_bypasses_a_proxy(tmp_path):
    class Proxied(Loopback):
        def rpc(self, target):
            return "127.0.0.1:1"

    layout = open_layout(tmp_path)
    assert not crypto_address(layout, Proxied(layout), "node-1")
