"""Types the runbooks of docs/operate/revocation.md, with a service attached and a thief who stays connected."""

import json
import re
import shutil
import sys
from contextlib import ExitStack, closing
from dataclasses import replace
from datetime import timedelta

import pytest

from qkms_client import Client, errors, load_profile
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from real_clusters import released
from runbooks.runbook_cluster import NODES, SERVICE, open_runbook_cluster
from runbooks.walkthrough import by_hand, read_blocks
from sdk_programs.attached_service import KEY, AttachedService

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

PAGE = "operate/revocation.md"
ADMIN = "spiffe://example/operator/operator"


def runbook(heading):
    return by_hand("".join(read_blocks(PAGE, heading)))


def connect_to_each(cleanup, profile, nodes=NODES):
    """Clients with an open connection to one node each."""
    clients = [
        cleanup.enter_context(Client(replace(profile, endpoints={n: profile.endpoints[n]}, pin_endpoints=True)))
        for n in nodes
    ]
    for client in clients:
        client.encrypt(KEY, b"stolen")
    return clients


def wait_until_refused(clients):
    for client in clients:

        def probe(client=client):
            try:
                client.encrypt(KEY, b"stolen")
            except errors.PermissionDenied as error:
                return str(error)
            raise NotYet("the thief is still served")

        assert "was revoked" in wait_for("a refusal", probe, 30)


def test_stolen_and_lost_certificates(tmp_path):
    old_python = released.install(released.LAST)
    with open_runbook_cluster(tmp_path) as cluster, ExitStack() as cleanup:
        shell = cluster.shell
        services = (cluster.attach(), cluster.attach(old_python))

        # A service's certificate, which the thief has renewed.
        loot = shutil.copytree(tmp_path / "shop", tmp_path / "loot") / "profile.toml"
        shell.run(f"qkms cert renew --profile {loot}")
        thieves = connect_to_each(cleanup, load_profile(loot))
        spy = cleanup.enter_context(closing(AttachedService(loot, sys.executable)))
        spy.wait_until_served()
        assert "known certificates: 2" in shell.run(runbook("A stolen certificate"))
        shell.require_shown(PAGE, "A stolen certificate")
        wait_until_refused(thieves)
        version = cluster.require_watched(*services)

        def require_ended_watch():
            if not any("watch" in error and "was revoked" in error for error in spy.errors):
                raise NotYet(str(spy.errors))

        wait_for("the end of the thief's watch", require_ended_watch, 30)
        assert not [line for line in spy.lines if line.get("version") == version]
        spy.close()

        # The first operator's certificate can lift a ban, but not a revocation.
        thieves = connect_to_each(cleanup, load_profile(tmp_path / "example/operator/profile.toml"))
        shell.run(f"qkms policy create ban --deny '*'\nqkms role create ban --policy ban --principal {ADMIN}")
        thieves[0].delete_role("ban")
        token = thieves[0].create_token(SERVICE, ttl=timedelta(hours=1)).record.name
        assert f"qkms token revoke {token.removeprefix('tokens/')}" in shell.run(
            runbook("A stolen administrator certificate")
        )
        wait_until_refused(thieves)

        # The thief gets the new certificate too, and locks everyone out.
        thieves = connect_to_each(cleanup, load_profile(tmp_path / "operator-new/profile.toml"))
        thieves[0].create_role("ban", principals=["spiffe://example/operator/*"], policies=["ban"])
        assert "cannot sign" in shell.run(runbook("A lost administrator"), "example/node-3", status=2)
        shell.run(runbook("A lost administrator"), "example/node-1")
        wait_until_refused(thieves)
        profile = tmp_path / "example/node-1/new-admin/profile.toml"
        shell.run(f"export QKMS_PROFILE={profile}\nqkms role delete ban --yes")
        assert "spiffe://example/node/node-1" in shell.run(
            "qkms audit query mutations --method revoke_certificates"
        )
        assert "RecoverAdministrator" in shell.run(
            "qkms audit query calls --node node-1 --principal spiffe://example/node/node-1"
        )
        assert "registered: serial" in shell.run("qkms cert register shop/shop.pem")

        def require_one_administrator():  # A node reports a first use within a second.
            inventory = shell.run(runbook("The inventory"))
            if len(re.findall(rf"^{ADMIN} +\w+ +valid ", inventory, re.MULTILINE)) != 1:
                raise NotYet(inventory)

        wait_for("the new certificate in the inventory", require_one_administrator, 30)
        shell.require_shown(PAGE, "A stolen administrator certificate", "A lost administrator", "The inventory")

        cluster.operator = cleanup.enter_context(Client.from_profile(profile))
        cluster.require_watched(*services)
        assert [service.errors for service in services] == [[], []]


def test_compromised_node(tmp_path):
    with open_runbook_cluster(tmp_path) as cluster, ExitStack() as cleanup:
        shell = cluster.shell
        kms = cluster.operator
        service = cluster.attach()
        [on_node_1] = connect_to_each(cleanup, load_profile(tmp_path / "example/operator/profile.toml"), NODES[:1])
        node_3 = "spiffe://example/node/node-3"
        shell.wait_until("qkms cert inventory", "/node/node-", 3)

        # A revocation alone cuts the member off from Raft, and a second one would end the quorum.
        assert "cuts node-3 off" in shell.run(f"qkms cert revoke --principal {node_3}", status=3)
        shell.run("qkms cert revoke example/node-3/node.pem --yes")

        def require_cut_off():
            if next(member for member in on_node_1.list_members() if member.id == "node-3").connected:
                raise NotYet("node-3 is connected")

        wait_for("node-3 to be cut off", require_cut_off, 30)
        assert "no quorum" in shell.run("qkms cert revoke example/node-2/node.pem --yes", status=3)

        shell.run(runbook("A compromised node"))
        shell.require_shown(PAGE, "A compromised node")
        names = [each["name"] for each in json.loads(shell.run("qkms cert revocations --json"))]
        assert any("/node/node-3;issued_before" in name for name in names)
        cluster.kill("node-3")

        added = shell.run("qkms cluster add node-3 --raft-address 10.0.0.3:9101 --rpc-address 10.0.0.3:9201")
        shown = re.search(r"^ +(qkms-node join .*?)\nThe token: (\S+)", added, re.DOTALL | re.MULTILINE)
        (tmp_path / "new").mkdir()
        shell.run(shown[1], "new", f"{shown[2]}\n")
        cluster.start("node-3", "new")
        shell.wait_until("qkms cluster members", r"^node-3 +learner +learner +yes +\S+ +\d+ +yes ")
        assert "learner" in shell.run("qkms-node recover-admin --config node.toml", "new/node-3", status=1)
        kms.promote_member("node-3", timeout=patient(60))
        shell.wait_until(f"qkms cert inventory --principal {node_3}", r" valid .* enrolled ")

        cluster.require_watched(service)
        assert service.errors == []
