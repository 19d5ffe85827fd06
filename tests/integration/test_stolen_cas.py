"""The runbooks of docs/operate/certificates.md lock out forged certificates, while honest services carry on."""

import shutil
import time
import tomllib
from dataclasses import replace
from datetime import UTC, datetime

import pytest
import tomli_w

from foreign_keys.issuers import Issuer
from qkms.pki.authority import Authority, Subject, read_certificates
from qkms.pki.chains import is_issued_by
from qkms_client import Client, errors, load_profile
from qkms_client.transport.identity.renewal import renew
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from real_clusters import released
from runbooks.runbook_cluster import INIT, NODES, SERVICE, open_runbook_cluster
from runbooks.walkthrough import read_blocks
from sdk_programs.attached_service import KEY

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

PAGE = "operate/certificates.md"
HONEST = (SERVICE, "operator/operator", *(f"node/{node}" for node in NODES))
POD = "spiffe://example/service/pod"
THEFT = "2026-03-01T12:00Z"
OWNERS = (*(f"example/{node}" for node in NODES), "example/operator", "shop")


@pytest.fixture(scope="module")
def old():
    """The folder with the programs of 0.1.0, whose files lack chains and intermediates."""
    return released.install("a0bb15a").parent


def forge(cluster, name, principal="spiffe://example/operator/operator"):
    """Returns a profile whose certificate is signed with the key in the folder of node-1."""
    home = cluster.folder / "example/node-1"
    folder = cluster.folder / name
    stolen = Authority.load(home / "ca.pem", home / "ca.key", home / "ca.passphrase")
    shutil.copytree(cluster.folder / "example/operator", folder)
    for end, content in zip(("pem", "key"), stolen.issue(Subject(principal, name)), strict=True):
        (folder / f"operator.{end}").write_bytes(content)
    return load_profile(folder / "profile.toml")


def note_theft(cluster):
    """Returns the time, once the inventory has the honest certificates."""

    def require_known():
        listed = cluster.shell.run("qkms cert inventory")
        if missing := [each for each in HONEST if each not in listed]:
            raise NotYet(f"the inventory lacks {missing}")

    wait_for("the inventory", require_known, 60)
    return datetime.now(UTC).isoformat()


def require_refused(profile):
    def probe():
        with Client(profile) as thief:
            for node in profile.endpoints:
                try:
                    thief.status(node=node, timeout=5)
                except errors.QkmsError as error:
                    if "revoked" in str(error):
                        continue
                raise NotYet(f"{node} does not call the certificate revoked")

    wait_for("the revocation", probe, 30)
    before = profile.certificate.read_bytes()
    with pytest.raises(errors.QkmsError, match="revoked"):
        renew(profile)
    assert profile.certificate.read_bytes() == before


def distribute(cluster, source, *owners):
    for owner in owners:
        cluster.shell.run(f"cp {source} {owner}/new && mv {owner}/new {owner}/ca.pem")


def is_under(cluster, certificate, ca):
    return is_issued_by(*(read_certificates(cluster.folder / file)[0] for file in (certificate, ca)))


def test_a_compromised_signing_node_among_programs_of_the_last_release(tmp_path, old):
    with open_runbook_cluster(tmp_path) as cluster:
        shell = cluster.shell
        first = "example/ca/intermediates/node-1.pem"
        shell.run("cp -r shop old-shop")
        shell.run(f"{old}/qkms --profile old-shop/profile.toml cert renew")
        shell.run(f"{old}/qkms --profile old-shop/profile.toml cert renew")
        assert len(read_certificates(tmp_path / "old-shop/shop.pem")) == 1
        shutil.rmtree(tmp_path / "shop")
        (tmp_path / "old-shop").rename(tmp_path / "shop")
        shell.run("qkms cert renew")
        assert is_under(cluster, "shop/shop.pem", first)
        assert is_under(cluster, "example/operator/operator.pem", first)
        services = cluster.attach(), cluster.attach(released.install(released.LAST))
        theft = note_theft(cluster)

        forged, laundered = forge(cluster, "forged"), forge(cluster, "laundered", SERVICE)
        survivors = {node: forged.endpoints[node] for node in NODES[1:]}
        forged, laundered = (replace(each, endpoints=survivors) for each in (forged, laundered))
        with Client(forged) as thief:
            thief.list_members()
        assert renew(laundered)
        assert is_under(cluster, laundered.certificate, "example/ca/intermediates/node-2.pem")

        shell.run(read_blocks(PAGE, "A compromised signing node")[0].replace(THEFT, theft))
        cluster.kill("node-1")
        require_refused(forged)
        require_refused(laundered)
        assert cluster.operator.status(node="node-3").signs
        shell.run("qkms cert renew\nqkms --profile shop/profile.toml cert renew")
        assert not is_under(cluster, "shop/shop.pem", first)
        assert not is_under(cluster, "example/operator/operator.pem", first)
        cluster.require_watched(*services)
        assert [service.errors for service in services] == [[], []]


def test_the_files_of_a_removed_node_issue_nothing_while_its_renewals_and_logins_go_on(tmp_path):
    issuer = Issuer()
    (tmp_path / "token").write_text(issuer.token(exp=2**31))
    with open_runbook_cluster(tmp_path) as cluster:
        shell = cluster.shell
        shell.run("qkms cert renew\nqkms --profile shop/profile.toml cert renew")
        assert is_under(cluster, "shop/shop.pem", "example/ca/intermediates/node-1.pem")
        service = cluster.attach()
        cluster.operator.create_issuer("ci", **issuer.settings(principal=POD))
        cluster.operator.create_role("pods", principals=[POD], policies=["shop"])
        profile = cluster.operator.profile
        listener = tomllib.loads((tmp_path / "example/node-1/node.toml").read_text())["enrol"]["listen"]
        login = {"addresses": [listener], "token_file": "token"}
        settings = {"ca": str(profile.ca), "endpoints": dict(profile.endpoints), "login": login}
        (tmp_path / "pod.toml").write_text(tomli_w.dumps(settings))
        with Client.from_profile(tmp_path / "pod.toml") as pod:
            ciphertext = pod.encrypt(KEY, b"x", timeout=patient(15))
            note_theft(cluster)
            assert "could sign" not in shell.run("qkms cluster remove node-1 --yes")
            # The removed node still runs, and is the first that the pod asks for a new login.
            assert pod.decrypt(KEY, ciphertext, timeout=patient(15)).plaintext == b"x"
            cluster.kill("node-1")
        forged = forge(cluster, "forged")
        require_refused(replace(forged, endpoints={node: forged.endpoints[node] for node in NODES[1:]}))
        cluster.require_watched(service)
        assert service.errors == []


def test_a_node_that_continues_alone_refuses_what_the_lost_nodes_files_issue(tmp_path):
    with open_runbook_cluster(tmp_path) as cluster:
        cluster.shell.run("qkms cert renew\nqkms --profile shop/profile.toml cert renew")
        service = cluster.attach()
        note_theft(cluster)
        time.sleep(patient(2))  # Nodes report their renewals every second.
        for node in NODES:
            cluster.kill(node)
        cluster.shell.run("qkms-node continue-alone --config example/node-3/node.toml --yes")
        cluster.start("node-3")
        cluster.require_watched(service, in_new_history=True)
        forged = forge(cluster, "forged")
        require_refused(replace(forged, endpoints={"node-3": forged.endpoints["node-3"]}))


def test_a_stolen_key_of_a_root_that_the_first_release_gave_to_nodes(tmp_path, old):
    def create_with_old_release(cluster):
        shutil.rmtree(tmp_path / "example")
        cluster.shell.run(f"{old}/{INIT}")

    with open_runbook_cluster(tmp_path, create_with_old_release) as cluster:
        shell = cluster.shell
        services = (cluster.attach(), cluster.attach(released.install(released.LAST)))
        assert "path length 0" in shell.run("qkms cert intermediate node-3 --ca example/ca", status=2)
        theft = note_theft(cluster)
        forged = forge(cluster, "forged")
        assert renew(forged)

        shell.run(read_blocks(PAGE, "A stolen CA key")[0].replace(THEFT, theft))
        create, give_intermediates = read_blocks(PAGE, "Replace the CA")
        shell.run(create)
        distribute(cluster, "example/ca-2/bundle.pem", *OWNERS, "forged")
        shell.run(give_intermediates)
        distribute(cluster, "example/ca-2/bundle.pem", *OWNERS, "forged")
        require_refused(forged)

        shell.wait_until("qkms cert list", r"/node/.* example CA 2 node-", 3)
        shell.run("qkms cert renew\nqkms --profile shop/profile.toml cert renew")
        cluster.require_watched(*services)
        distribute(cluster, "example/ca-2/ca.pem", *OWNERS)
        shell.run("rm example/node-[12]/ca.key example/node-[12]/ca.passphrase")
        shell.run("qkms cert renew")
        cluster.require_watched(*services)
        assert [service.errors for service in services] == [[], []]
