"""Clients that log in, and `qkms login --keep-fresh`, outlive the only node that they list."""

import json
import shutil
import subprocess
import sys
import threading
from datetime import timedelta
from pathlib import Path

import pytest
import tomli_w

from foreign_keys.issuers import PRINCIPAL, Issuer
from qkms_client import Client, EventType, Rule
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.layout import open_layout
from qkms_dev.cluster.logins import list_login_addresses
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from qkms_dev.cluster.world import world_of

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

QKMS = Path(sys.executable).with_name("qkms")


def test_logins_outlive_the_listed_node(tmp_path):
    layout = open_layout(tmp_path / "cluster", nodes=1, spares=1)
    issuer = Issuer()
    (tmp_path / "token").write_text(issuer.token(exp=2**31))
    with Cluster(layout) as cluster:
        cluster.start()
        with world_of(cluster) as world, Client.from_profile(layout.profile) as operator:
            world.observer.wait_root(1)
            operator.create_key("data")
            operator.create_issuer("ci", **issuer.settings(ttl=timedelta(seconds=10)))
            operator.create_policy("pods", [Rule(("crypto.*", "keys.*"), keys=("*",))])
            operator.create_role("pods", principals=[PRINCIPAL], policies=["pods"])
            endpoints = {"node-1": operator.profile.endpoints["node-1"]}
        login = {"addresses": list_login_addresses(cluster), "token_file": "token"}
        settings = {"ca": str(cluster.authority.certificate_path), "timeout_s": patient(30), "login": login}
        own = tmp_path / "sidecar.toml"
        remembering = tmp_path / "service.toml"
        for path in (own, remembering):
            path.write_text(tomli_w.dumps(settings | {"endpoints": endpoints}))
        command = [QKMS, "login", "--json", "--out", tmp_path / "out", "--keep-fresh", "--profile", own]
        with (
            subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as sidecar,
            Client.from_profile(remembering) as kms,
            kms.watch_keys("data", give_up_after=None) as events,
        ):
            (deadline := threading.Timer(patient(120), sidecar.terminate)).start()
            try:
                logins = (json.loads(line)["endpoints"] for line in sidecar.stdout)
                cluster.add_node("node-2")
                assert any("node-2" in members for members in logins)

                def require_listener():
                    for path in (own.with_suffix(".toml.members"), remembering.with_suffix(".toml.members")):
                        if not path.exists() or "node-2" not in json.loads(path.read_text())["enrolment"]:
                            raise NotYet(f"{path.name} lacks the listener of node-2")

                wait_for("the member file", require_listener, 60)
                shutil.copy(cluster.authority.certificate_path, layout.home("node-1"))  # beside the CA's key
                for words in (
                    ("cert", "intermediate", "node-2", "--ca", layout.home("node-1")),
                    ("cluster", "promote", "node-2"),
                ):
                    subprocess.run([QKMS, *words, "--profile", layout.profile], check=True)
                cluster.remove_node("node-1")
                for _ in range(2):  # the first may be from the removed node
                    assert any(list(members) == ["node-2"] for members in logins)
            finally:
                deadline.cancel()
                sidecar.terminate()
            with Client.from_profile(remembering) as restarted:
                restarted.rotate_key("data")
            assert next(events).type is EventType.KEY_ROTATED
            assert kms.encrypt("data", b"").header.node_id == "node-2"
