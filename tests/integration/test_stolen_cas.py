"""The runbooks of docs/operate/certificates.md lock out forged certificates, while honest services carry on."""

import re
import shutil
import time
import tomllib
from dataclasses import replace
from datetime import timedelta

import pytest
import tomli_w
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256

from foreign_keys.issuers import Issuer
from qkms.pki.algorithms import P256, generate_key
from qkms.pki.authority import Authority, Subject, read_certificates
from qkms.pki.chains import is_issued_by, to_pem
from qkms.pki.leaf import authority_key_id
from qkms_client import Client, load_profile
from qkms_client.cli.printing.failure import REFUSED
from qkms_client.transport.identity.renewal import renew
from qkms_dev.cluster.waits import patient
from qkms_node.ledger.members.cluster_version import SUPPORTED
from real_clusters import released
from runbooks.runbook_cluster import INIT, NODES, SERVICE, open_runbook_cluster
from runbooks.stolen_cas import OPERATOR, forge, note_theft, open_ca, require_refused, write_profile
from runbooks.typed_joins import replace_while_joining
from runbooks.walkthrough import read_blocks
from sdk_programs.attached_service import KEY

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

PAGE = "operate/certificates.md"
POD = "spiffe://example/service/pod"
THEFT = "2026-03-01T12:00Z"
OWNERS = (*(f"example/{node}" for node in NODES), "example/operator", "shop")


@pytest.fixture(scope="module")
def old():
    """The folder with the programs of 0.1.0, whose files lack chains and intermediates."""
    return released.install("a0bb15a").parent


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


def forge_below_own_ca(cluster, home):
    """Returns a profile under a CA that has the stolen one's name and another key. TLS counts that as no level."""
    stolen = open_ca(cluster, home)
    above = stolen.certificate
    key = generate_key(P256)
    dates = above.not_valid_before_utc, above.not_valid_after_utc
    builder = x509.CertificateBuilder(
        above.subject, above.subject, key.public_key(), 1, *dates, list(above.extensions)[:2]
    )
    builder = builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    builder = builder.add_extension(authority_key_id(above, above.public_key()), critical=False)
    below = builder.sign(stolen._key, SHA256())
    certificate, private_key = Authority(key, [below]).issue(Subject(OPERATOR, "thief"))
    return write_profile(cluster, "below", (certificate + to_pem([below, above]), private_key))


def test_the_runbook_ends_every_ca_of_a_node_whatever_the_files_say(tmp_path):
    with open_runbook_cluster(tmp_path) as cluster:
        shell = cluster.shell
        shell.run("qkms --profile shop/profile.toml cert renew\ncp -r example/node-1 first")
        shell.run("qkms cert intermediate node-1 --ca example/ca\nqkms cert renew")
        service = cluster.attach()
        shell.run("qkms-node init --ca example/ca --for-restore --dir abandoned --node node-1=10.0.0.1")
        theft = note_theft(cluster)
        below = forge_below_own_ca(cluster, "first")
        with Client(below) as thief:
            tokens = [
                thief.create_token(each, ttl=timedelta(hours=1)).record.name for each in (f"{OPERATOR}2", SERVICE)
            ]

        revoke = "qkms cert revoke --issuer"
        overwritten = f"{revoke} example/ca/intermediates/node-1.pem --keep-known-before {theft}"
        assert "--issuer nodes/node-1" in shell.run(overwritten, status=REFUSED)
        assert "it locks out every client" in shell.run(f"{revoke} nodes/node-1", status=REFUSED)
        recover = "qkms-node recover-admin --config example/node-2/node.toml --revoke-issuer nodes/node-1"
        assert "it locks out every client" in shell.run(recover, status=1)
        assert tokens[0] in shell.run(f"{revoke} nodes/node-1 --keep-known-before {theft}")
        for forged in (below, forge(cluster, "earlier", home="first"), forge(cluster, "present")):
            require_refused(forged)
        assert [each.name for each in cluster.operator.list_tokens()] == tokens[1:]

        clean_up, of_root = read_blocks("operate/drills.md", "After a drill with production's CA")
        shell.run(clean_up + of_root.replace("find drill", "find abandoned"))
        require_refused(forge(cluster, "drilled", home="abandoned/node-1"))
        require_refused(load_profile(tmp_path / "abandoned/operator/profile.toml"))
        shell.run("qkms --profile shop/profile.toml cert renew")
        cluster.require_watched(service)
        assert service.errors == []
        assert not {"removed-ca-valid", "cannot-sign"} & set(
            re.findall(r"[\w-]+", shell.run("qkms status || true"))
        )
        assert shell.run(f"{recover} --keep-known-before {theft} --dir new-admin").count("revoked: CA") == 3


@pytest.mark.soak(reason="test_node_cas.py has the rule, and test_rolling_upgrade.py upgrades under load")
def test_a_node_that_dies_during_an_upgrade_loses_all_its_cas(tmp_path):
    last = released.install(released.LAST)

    def create_with_last_release(cluster):
        shutil.rmtree(tmp_path / "example")
        cluster.shell.run(f"{last.parent}/{INIT}")
        cluster.program = f"{last.parent}/qkms-node"

    with open_runbook_cluster(tmp_path, create_with_last_release) as cluster:
        shell = cluster.shell
        shell.run("qkms --profile shop/profile.toml cert renew\ncp -r example/node-1 first")
        assert is_under(cluster, "shop/shop.pem", "example/ca/intermediates/node-1.pem")
        shell.run(f"{last.parent}/qkms cert intermediate node-1 --ca example/ca")
        service = cluster.attach(last)
        note_theft(cluster)
        cluster.program = "qkms-node"
        for node in NODES[1:]:
            shell.stop(f"example/{node}")
            cluster.start(node)
            shell.wait_until("qkms status || true", "the cluster can take 1 node failure")
            cluster.require_watched(service)
        cluster.kill("node-1")
        assert cluster.operator.status("node-2").cluster_version == released.LAST_CLUSTER_VERSION

        replace_while_joining(cluster, "qkms cluster replace node-1 node-1 --ca example/ca", "host", "node-1")
        for home in ("first", "example/node-1"):
            require_refused(forge(cluster, f"from-{home[-1]}", home=home))
        shell.wait_until("qkms status || true", "upgrade-pending", 0)
        status = cluster.operator.status("node-1")
        assert status.cluster_version == SUPPORTED
        assert status.signs
        shell.run("qkms --profile shop/profile.toml cert renew")
        cluster.require_watched(service)
        assert "removed-ca-valid" not in shell.run("qkms status || true")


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
        require_refused(forge(cluster, "forged"), *NODES[1:])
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
        require_refused(forge(cluster, "forged"), "node-3")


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
