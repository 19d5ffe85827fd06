"""Each example goes from the installed wheel to a key of grade QKD_PQC with the commands that `init` prints.

Only the address in the file changes, to one of the loopback network that no other test uses.
"""

import json
import re
import sys
from contextlib import closing
from functools import partial

import pytest
import requests
from etsi_qkd_014_client import QKD014Client

from deployments.installed_wheel import programs as programs
from qkd_rigs.topologies import RELAYS_ALLOWED, edit_example
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.waits import NotYet, wait_for
from qkms_qkd.topology import parse_topology
from qkms_qkd.topology.examples import NAMES
from runbooks.typed_vendor import VENDOR_NETWORK, certify_vendors_kmes, request, sign
from runbooks.walkthrough import Shell, read_blocks

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.fixture
def shell(programs, tmp_path):
    with closing(Shell(tmp_path, programs)) as shell:
        yield shell


def start(shell, command):
    shell.run(command)
    shell.servers[command] = shell.servers.pop(".")


def follow_init(shell, text, options="", before_commands=lambda: None):
    (shell.folder / "topology.toml").write_text(shell.localize(text.replace("127.0.0.1", "10.0.0.1")))
    shell.run("qkms-kme plan topology.toml")
    steps = shell.run(f"qkms-node init --topology topology.toml {options}")
    assert "The root has grade QKD_PQC" in steps
    before_commands()
    for line in steps.splitlines():
        if line.endswith(" &"):
            start(shell, line.partition(" 2> ")[0])
        elif line.startswith(" " * 5):
            shell.run(line)
    assert " QKD+PQC " in shell.run("qkms keys versions first")
    shell.run("echo -n secret | qkms encrypt first > secret")


def wait_for_root(shell, after):
    def probe():
        shown = shell.run("qkms root show --json")
        active = [root for root in json.loads(shown) if root["state"] == "ACTIVE"]
        if not active or active[0]["epoch"] <= after:
            raise NotYet(shown)
        return active[0]

    return wait_for(f"a root after epoch {after}", probe, 90, poll_s=0.5)


def rotate_under(shell, leader):
    """Repeats the rotation if an election on a busy machine has changed the leader."""

    def attempt():
        before = wait_for_root(shell, 0)["epoch"]
        shell.run(f"qkms cluster transfer {leader}")
        shell.run("qkms root rotate")
        root = wait_for_root(shell, before)
        assert root["grade"] == "QKD_PQC"
        if root["seeded_by"] != leader:
            raise NotYet(f"{root['seeded_by']} seeded it")
        return root

    return wait_for(f"{leader} to seed a root", attempt, 180)


@pytest.mark.parametrize(
    ("name", "leaders"),
    [
        *((name, "last") for name in NAMES if name not in ("one-link", "chain")),  # the tests below run those two
        *(pytest.param(name, "all", marks=pytest.mark.soak) for name in NAMES),
    ],
)
def test_example_rotates_a_qkd_root(shell, name, leaders):
    text = shell.run(f"qkms-kme example {name}")
    follow_init(shell, text)
    holders = [node.id for node in parse_topology(text.encode()).nodes if not node.witness]
    for leader in holders if leaders == "all" else holders[-1:]:
        path = rotate_under(shell, leader)["path"]
        crossings = [hop for hop in path if hop["sender_site"] != hop["receiver_site"]]
        assert {bool(hop["qkd_key_id"]) for hop in crossings} == {True}
    assert shell.run("qkms decrypt first < secret") == "secret"


def test_declared_relay_carries_the_root(shell):
    follow_init(shell, edit_example("chain", RELAYS_ALLOWED).decode())
    path = rotate_under(shell, "east-1")["path"]
    assert {tuple(hop["declared_relays"]) for hop in path if hop["qkd_key_id"]} == {("kme-middle-w",)}


def test_company_ca_signs_the_requests_of_nodes_and_kmes(shell):
    def sign_requests():
        request(shell, "company", "-x509 -addext keyUsage=keyCertSign -out company.pem")
        for path in shell.folder.glob("one-link/**/*.csr"):
            sign(shell, "company", path, path.with_suffix(".pem"))
            shell.run(f"cp company.pem {path.with_name('ca.pem')}")

    follow_init(shell, edit_example("one-link").decode(), "--company-ca", sign_requests)


OLD_KME = """
import runpy
from qkms import tls
tls._OPTIONS |= tls.SSL.OP_NO_TLSv1_3
runpy.run_module("qkms_qkd.kme", run_name="__main__")
"""


def test_an_ml_dsa_cluster_gets_its_root_from_kmes_without_any_post_quantum_tls(shell):
    certify_vendors_kmes(shell)
    network = VENDOR_NETWORK.replace('"SAE_0", "SAE_1"', '"west-1"').replace("SAE_2", "east-1")
    (shell.folder / "network.toml").write_text(shell.localize(network))

    def start_kmes():
        shell.run("cat witness/classical-ca/ca.pem >> vendor.pem")
        command = [sys.executable, "-c", OLD_KME, "serve", f"--network={shell.folder}/network.toml"]
        shell.servers["kmes"] = Process("kmes", command, shell.folder / "kmes.log")
        shell.servers["kmes"].start()

    text = edit_example("witness", {f"kmes.{i}.ca": "vendor.pem" for i in range(2)}).decode()
    follow_init(shell, text, "--ca-algorithm ml-dsa-65", start_kmes)
    shell.wait_until("qkms status", r"the key exchange with KME kme-\w+ \(x25519\)", 2)


def test_kmes_with_a_vendors_ca_and_sae_ids_carry_the_root(shell):
    certify_vendors_kmes(shell)
    edits = {}
    for i, node in enumerate(("west-1", "west-2", "east-1")):
        request(shell, f"SAE_{i}", "-out request")
        sign(shell, "vendor", "request", f"{node}.pem")
        shell.run(f"mv SAE_{i}.key {node}.key")
        edits[f"nodes.{i}.sae_id"] = f"SAE_{i}"
    files = {"ca": "vendor.pem", "certificate": "{node}.pem", "private_key": "{node}.key"}
    edits |= {f"kmes.{i}.{field}": name for i in range(2) for field, name in files.items()}
    (shell.folder / "network.toml").write_text(shell.localize(VENDOR_NETWORK))
    start(shell, "qkms-kme serve --network network.toml")
    follow_init(shell, edit_example("one-link", edits).decode())
    rotate_under(shell, "east-1")


def test_encryptors_of_others_get_fresh_keys_in_both_directions(shell, monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    entry, _, permit, draw = read_blocks("integrations/fresh-keys.md", "Set it up")
    follow_init(shell, f"{edit_example('one-link').decode()}\n{entry}")
    assert re.search(r"encryptors +west - east +51(\.\d)? ", shell.run("qkms-kme plan topology.toml"))
    shell.run(permit)

    def locate(site, port):
        files = [str(shell.folder / f"{site}-a" / name) for name in (f"{site}-a.pem", f"{site}-a.key", "ca.pem")]
        return shell.localize(f"10.0.0.1:{port + (20 if site == 'east' else 0)}"), *files

    def call_skip(site, path):
        address, certificate, key, ca = locate(site, 9206)
        response = requests.get(f"https://{address}/{path}", cert=(certificate, key), verify=ca, timeout=60)
        if not response.ok:
            raise NotYet(response.text)
        assert response.headers["Qkms-Fresh"] == "true"
        return response.json()

    for near, far in (("west", "east"), ("east", "west")):
        drawn = wait_for("a key", partial(call_skip, near, f"key?remoteSystemID=sae:{far}-a"), 60, poll_s=0.5)
        assert call_skip(far, f"key/{drawn['keyId']}?remoteSystemID=sae:{near}-a") == drawn

        master, slave = (QKD014Client(*locate(site, 9205)) for site in (near, far))
        status = master.get_status(f"sae:{far}-a")[1]
        assert status.max_key_per_request == 16
        code, container = master.get_key(f"sae:{far}-a", number=2)
        assert code == 200, container
        keys = {each.key_id: each.key for each in container.keys}
        code, container = slave.get_key_with_key_IDs(f"sae:{near}-a", list(keys))
        assert (code, {each.key_id: each.key for each in container.keys}) == (200, keys)
        assert slave.get_key_with_key_IDs(f"sae:{near}-a", list(keys))[0] == 400
    assert "keys for encryptors: 6 fresh, 0 under the root alone" in shell.run("qkms status")
    shell.wait_until_shown(draw, "integrations/fresh-keys.md", "Set it up", block=1)
    shell.require_shown("integrations/fresh-keys.md", "Set it up", "Watch it")
