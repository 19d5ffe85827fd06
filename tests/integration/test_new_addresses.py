"""All nodes of the example `witness` get new addresses at once, and an operator types the runbook."""

import json
from contextlib import closing
from types import SimpleNamespace

import pytest

from deployments.installed_programs import BIN
from qkd_rigs.topologies import edit_example
from qkms_dev.cluster.waits import patient
from runbooks.typed_joins import replace_while_joining
from runbooks.walkthrough import Shell, by_hand, read_blocks

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

SECTION = ("operate/members.md", "Change all addresses")
NODES = {"west-1": 1, "east-1": 2, "cloud-1": 3}


class TwoNetworks(Shell):
    def localize(self, text):
        """The page's new addresses 10.0.1.N become 10.0.0.10N."""
        return super().localize(text.replace("10.0.1.", "10.0.0.10"))

    def renumber(self, path):
        text = path.read_text()
        for number in NODES.values():
            text = text.replace(self.localize(f"10.0.0.{number}:"), self.localize(f"10.0.1.{number}:"))
        path.write_text(text)


def for_node(block, node):
    return by_hand(block).strip().replace("west-1", node).replace("10.0.1.1", f"10.0.1.{NODES[node]}")


@pytest.fixture
def shell(tmp_path):
    with closing(TwoNetworks(tmp_path, BIN)) as shell:
        text = edit_example("witness").decode()
        for number, port in enumerate((9101, 9111, 9121), 1):
            text = text.replace(f"127.0.0.1:{port}", f"10.0.0.{number}")
        (tmp_path / "witness.toml").write_text(shell.localize(text.replace("127.0.0.1", "10.0.0.9")))
        shell.run("qkms-node init --topology witness.toml --dir example")
        profile = tmp_path / "example/operator/profile.toml"
        profile.write_text(f"timeout_s = {patient(15.0)}\n{profile.read_text()}")
        shell.run(f"export QKMS_PROFILE={profile}")
        shell.run("qkms-kme serve --network witness.toml --dir example/kmes")
        for node in NODES:
            (tmp_path / "example" / node).rename(tmp_path / node)
            shell.run("qkms-node serve --config node.toml", node)
        shell.run("qkms keys create payments --timeout 2m\necho secret | qkms encrypt payments > encrypted")
        yield shell


def test_all_addresses_change_at_once(shell):
    renew, dial, restart, replace = read_blocks(*SECTION)
    dial = shell.localize(dial)

    def append_dial(home):
        with (shell.folder / home / "node.toml").open("a") as config:
            config.write(dial)

    for node in NODES:
        shell.servers.pop(node).kill()
    for node in NODES:
        shell.run(for_node(renew, node))
        shell.renumber(shell.folder / node / "node.toml")
        append_dial(node)
        assert "does not name" not in shell.run(for_node(restart, node), node)
    shell.renumber(shell.folder / "example/operator/profile.toml")
    assert shell.run("qkms decrypt payments < encrypted") == "secret\n"
    shell.wait_until_shown("qkms status", *SECTION)
    assert "address-unrecorded" in shell.run("qkms status")

    cluster = SimpleNamespace(shell=shell, folder=shell.folder)
    for node in NODES:
        shell.stop(node)
        home = f"new-{node}/{node}"
        line = for_node(replace, node)
        replace_while_joining(cluster, line, f"new-{node}", node, lambda _, home=home: append_dial(home))
    shell.require_shown(*SECTION)

    for node in NODES:
        shell.stop(f"new-{node}")
        config = shell.folder / f"new-{node}/{node}/node.toml"
        config.write_text(config.read_text().removesuffix(dial))
        assert "dial" not in config.read_text()
        shell.run(f"qkms-node serve --config {config}", f"new-{node}")
    shell.run("qkms keys rotate payments")
    shell.wait_until("qkms status", r"can take 1 node failure|^(west|east)-1 .*QKD\+PQC", 3)
    assert shell.run("qkms decrypt payments < encrypted") == "secret\n"
    assert "address-unrecorded" not in shell.run("qkms status")
    members = json.loads(shell.run("qkms cluster members --json"))
    assert {member["id"]: member["rpc_address"] for member in members} == {
        node: shell.localize(f"10.0.1.{number}:9201") for node, number in NODES.items()
    }
