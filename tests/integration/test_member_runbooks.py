"""Replaces every founder, and grows a survivor back to three voters, with the commands of the manual.

A service with the founders' addresses runs meanwhile, and nobody touches it or its profile.
"""

import json
import re
import shutil
import tomllib

import pytest
import tomli_w

from hsms import softhsm
from qkms_client import MemberRole
from qkms_client.cli.printing.failure import DONE_UNSEEN
from runbooks.runbook_cluster import open_runbook_cluster
from runbooks.typed_joins import join, replace_while_joining
from runbooks.walkthrough import by_hand, read_blocks, split_commands
from sdk_programs.attached_service import KEY

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

AWS = {"access_key_id": "A" * 20, "secret_access_key": "s" * 43, "principal": "spiffe://example/service/aws"}
XKS = tomli_w.dumps({"credentials": [AWS]})


def edit_config(cluster, node, change):
    path = cluster.folder / "example" / node / "node.toml"
    table = tomllib.loads(path.read_text())
    change(table)
    path.write_text(tomli_w.dumps(table))


def write_secret(path, content):
    path.touch(mode=0o600)
    path.write_bytes(content)


def insert_token(cluster, host):
    """Gives the nodes that start from now on the HSM of this host."""
    [configuration] = softhsm.make_token(cluster.folder / f"hsm-{host}", "qkms").values()
    cluster.shell.run(f"export SOFTHSM2_CONF={configuration}")


def describe_members(cluster):
    return {m.id: (m.acting_role, m.seal_mode, set(m.duties)) for m in cluster.operator.list_members()}


@pytest.mark.skipif(softhsm.module() is None, reason="needs SoftHSM2 (make test-tools)")
@pytest.mark.unforked
def test_all_founders_are_replaced_while_a_service_sees_no_error(tmp_path):
    def equip_first_node(cluster):
        listen = cluster.shell.localize
        insert_token(cluster, "host-1")
        write_secret(tmp_path / "example/node-1/pin", softhsm.PIN)
        write_secret(tmp_path / "example/node-1/xks.toml", XKS.encode())
        hsm = {"mode": "pkcs11", "module": str(softhsm.module()), "token_label": "qkms", "secret_file": "pin"}
        integrations = {
            "vault": {"listen": listen("10.0.0.1:8200")},
            "xks": {"listen": listen("10.0.0.1:8443"), "credentials_file": "xks.toml"},
        }
        sections = {"seal": hsm, "metrics": {"listen": listen("10.0.0.1:9400")}, "integrations": integrations}
        edit_config(cluster, "node-1", lambda table: table.update(sections))
        edit_config(cluster, "node-1", lambda table: table["ca"].update(leaf_lifetime_s=80 * 86_400))

    def supply_secrets(output):
        folder = tmp_path / "host-4/node-4"
        assert re.findall(r"^  (/\S+)  \(", output, re.MULTILINE) == [f"{folder}/pin", f"{folder}/xks.toml"]
        insert_token(cluster, "host-4")
        write_secret(folder / "pin", softhsm.PIN)
        write_secret(folder / "xks.toml", XKS.encode())

    with open_runbook_cluster(tmp_path, equip_first_node) as cluster:
        shell = cluster.shell
        service = cluster.attach()
        profile = (tmp_path / "shop/profile.toml").read_bytes()
        before = describe_members(cluster)
        [line], _ = map(split_commands, read_blocks("operate/members.md", "Replace a node"))

        # node-1 is dead, and enrols nothing: its settings come from the ledger.
        cluster.kill("node-1")
        output = replace_while_joining(cluster, line, "host-4", "node-4", supply_secrets)
        assert output.endswith("node-4 has replaced node-1, as a voter\n"), output
        assert list((tmp_path / "hsm-host-4/tokens").glob("*/*.object")) != []
        assert f"leaf_lifetime_s = {80 * 86_400}" in (tmp_path / "host-4/node-4/node.toml").read_text()
        assert "qkms_" in shell.run("curl -sS --noproxy '*' http://10.0.0.4:9400/metrics")
        # The operator's client learns of node-4 here. Left idle, it might not ask before the founders are gone.
        assert describe_members(cluster)["node-4"] == before["node-1"]

        # node-2 leads, and the operator interrupts the command.
        shell.run("qkms cluster transfer node-2")
        second = line.replace("node-1", "node-2").replace("4", "5")
        stop = "until grep -q 'waiting for' out; do sleep 0.2; done; kill -INT $!; wait $!"
        shell.run(f"touch out; env --default-signal=INT {second} > out 2>&1 & {stop}", status=DONE_UNSEEN)
        printed = (tmp_path / "out").read_text()
        assert "stopped at the step: waiting for node-5 to join and start" in printed
        join(cluster, printed, "host-5")
        shell.run("qkms-node serve --config node-5/node.toml", "host-5")
        assert "The token" not in shell.run(second)
        shell.require_shown("operate/members.md", "Replace a node")
        shell.stop("example/node-2")

        # A program replaces node-3, which signs nothing.
        third = "qkms cluster replace node-3 node-6 --host 10.0.0.6 --json"
        invitation = json.loads(shell.run(f"{third} --no-wait 2>/dev/null").splitlines()[0])["invitation"]
        options = f"--server {invitation['server']} --ca-fingerprint {invitation['ca_fingerprint']}"
        join(
            cluster,
            f" PATH=$PATH\n qkms-node join --token - --dir node-6 {options}\nThe token: {invitation['token']}",
            "host-6",
        )
        shell.run("qkms-node serve --config node-6/node.toml", "host-6")
        actions = [json.loads(step)["action"] for step in shell.run(f"{third} 2>/dev/null").splitlines()]
        assert [action for action in actions if action != "WAIT"] == ["PROMOTE", "REMOVE", "DONE"]
        shell.stop("example/node-3")

        assert list(describe_members(cluster).values()) == list(before.values())
        assert before["node-1"][1] == "pkcs11"
        cluster.require_watched(service)
        assert service.wait_until_served()["node"] in ("node-4", "node-5", "node-6")
        assert (service.errors, (tmp_path / "shop/profile.toml").read_bytes()) == ([], profile)


def test_a_survivor_that_neither_enrols_nor_signs_grows_back_to_three_voters(tmp_path):
    def strip_survivor(cluster):
        edit_config(cluster, "node-3", lambda table: table.pop("enrol"))

    with open_runbook_cluster(tmp_path, strip_survivor) as cluster:
        shell = cluster.shell
        service = cluster.attach()
        inspect, continue_alone, grow = read_blocks("operate/troubleshooting.md", "Losing a majority of the nodes")
        earlier = cluster.operator.encrypt(KEY, b"earlier")
        before = describe_members(cluster)
        shell.wait_until("qkms cluster members", r" yes +\S+ +0 +yes ", 3)
        for node in ("node-1", "node-2"):
            cluster.kill(node)
            shutil.rmtree(tmp_path / "example" / node)
        shell.stop("example/node-3")

        assert "nothing was changed" in shell.run(by_hand(inspect), "example/node-3", status=1)
        assert "has a new section [enrol]" in shell.run(by_hand(continue_alone), "example/node-3")
        service.wait_until_served()
        sign, *returns = split_commands(grow)
        shell.wait_until("qkms status", "^history: ")
        shell.run(sign)
        for number, line in enumerate(returns, 1):
            replace_while_joining(cluster, line, f"host-{number}", f"node-{number}")
        shell.require_shown("operate/troubleshooting.md", "Losing a majority of the nodes")

        after = describe_members(cluster)
        assert [after[node] for node in ("node-1", "node-2")] == [before["node-1"], before["node-2"]]
        assert after["node-3"][0] is MemberRole.VOTER
        shell.stop("example/node-3")
        assert cluster.operator.decrypt(KEY, earlier).plaintext == b"earlier"
        cluster.require_watched(service)
        assert not [error for error in service.errors if "watch" in error]
