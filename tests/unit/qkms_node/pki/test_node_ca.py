"""The intermediates of new clusters: their files, their expiry, and the move from a root's key."""

import asyncio
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding

from ledgers.node_cas import form_cluster, give_ca
from qkms.pki import authority as authority_module
from qkms.pki.algorithms import P256, generate_key
from qkms.pki.authority import (
    Authority,
    AuthorityUnusable,
    Subject,
    create_successor,
    is_node_intermediate,
    read_certificates,
    read_key,
)
from qkms.pki.chains import to_pem
from qkms.pki.intermediates import read_intermediate
from qkms.pki.leaf import build_name
from qkms.pki.renewal import needs_new_ca
from qkms_node.access.guard import Guard
from qkms_node.cli.check import warnings
from qkms_node.config.node import load
from qkms_node.errors import QkmsError
from qkms_node.ledger.members.cluster_version import SUPPORTED
from qkms_node.pki.node_ca import NodeCa
from qkms_node.service.enrolment.signing import Signing
from qkms_node.setup.bootstrap import ClusterSpec, InitialNode, bootstrap_cluster
from qkms_node.setup.existing_ca import open_existing_ca
from qkms_node.telemetry.files import FileState

SPEC = ClusterSpec("example", [InitialNode(f"node-{n}", f"127.0.0.{n}") for n in (1, 2, 3)], "example")
OWN = Subject("spiffe://example/node/node-1", "node-1")


@pytest.fixture(autouse=True)
def example(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    bootstrap_cluster(Path("example"), SPEC)


def open_ca(home="example/node-1"):
    config = load(Path(home, "node.toml"))
    return NodeCa(config.tls, config.ca)


def answer(ca, folder="example/ca"):
    key = x509.load_pem_x509_csr(ca.create_request("node-1")).public_key()
    return Authority.open(Path(folder)).sign_intermediate(key, "node-1")


def test_no_node_has_the_key_of_the_root():
    root, *listed = read_certificates(Path("example/ca/ca.pem"))
    keys = [read_key(path, path.with_suffix(".passphrase")) for path in sorted(Path().glob("*/node-*/ca.key"))]
    assert [key.public_key() for key in keys] == [each.public_key() for each in listed]
    assert len(listed) == 2
    assert root.public_key() not in [key.public_key() for key in keys]
    for name in ("ca.pem", "ca.passphrase"):
        contents = {path.read_bytes() for path in Path("example").glob(f"*/{name}")}
        assert len(contents) == (1 if name == "ca.pem" else 3)
    assert open_ca().describe_root_key() == ""
    with pytest.raises(AuthorityUnusable, match="path length 0"):
        open_ca().get_current().sign_intermediate(keys[1].public_key(), "node-2")


def test_an_installation_that_a_crash_interrupted_is_completed():
    signed = answer(open_ca())
    Path("example/node-1/ca-chain.pem").write_bytes(to_pem([signed]))
    assert open_ca().get_current().certificate == signed
    assert not Path("example/node-1/ca.key.next").exists()


def test_a_node_of_an_older_ca_gets_a_hint_and_moves_without_losing_the_root_key(monkeypatch):
    with monkeypatch.context() as patches:
        build = authority_module._build_ca
        patches.setattr(authority_module, "_build_ca", lambda *arguments: build(*arguments[:-1], 0))
        Authority.create(Path("old"), "example CA")
    bootstrap_cluster(Path("older"), SPEC, ca=open_existing_ca(Path("old"), None))
    config = load(Path("older/node-1/node.toml"))
    key = Path("older/node-1/ca.key").read_bytes()
    assert any("is the key of the root CA" in warning for warning in warnings(config))

    create_successor(Path("new"), Path("old/ca.pem").read_bytes())
    config.tls.ca.write_bytes(Path("new/bundle.pem").read_bytes())
    ca = open_ca("older/node-1")
    signed = answer(ca, "new")
    ca.install(ca.check_response(to_pem([signed]), OWN))
    assert ca.get_current().certificate == signed
    assert config.ca.key_file.read_bytes() == key
    assert f"delete {config.ca.key_file}" in ca.describe_root_key()
    config.ca.key_file.unlink()
    assert open_ca("older/node-1").get_current().certificate == signed


def test_a_certificate_of_an_intermediate_moves_with_its_root():
    certificate, _ = open_ca().get_current().issue(OWN)
    old = Path("example/ca/ca.pem").read_bytes()
    new = create_successor(Path("new"), old)
    bundle = Path("new/bundle.pem").read_bytes()
    alone = to_pem(x509.load_pem_x509_certificates(certificate)[:1])
    assert not needs_new_ca(certificate, old)
    assert needs_new_ca(certificate, bundle)
    assert needs_new_ca(alone, bundle)
    assert not needs_new_ca(new.renew(certificate), bundle)


def test_a_leaf_cannot_vouch_for_a_certificate_to_be_renewed():
    key = read_key(Path("example/operator/operator.key"), None)
    forged, _ = Authority(key, read_certificates(Path("example/operator/operator.pem"))).issue(OWN)
    with pytest.raises(AuthorityUnusable, match="did not issue"):
        Authority.open(Path("example/ca")).renew(forged)


@pytest.mark.parametrize(
    ("days", "revoked", "signs", "warning"),
    [
        (1400, False, True, ""),
        (1500, False, True, "signs only until"),
        (1740, False, False, "before a certificate of ca.leaf_lifetime_s would"),
        (0, True, False, "is revoked"),
    ],
)
def test_a_node_warns_before_it_stops_signing(days, revoked, signs, warning):
    now = datetime.now(UTC) + timedelta(days=days)
    signing = Signing(load(Path("example/node-1/node.toml")), Guard(()), lambda _: revoked, None, lambda: now)
    assert (signing.find_authority() is not None) == signs
    if warning:
        [found] = signing.list_warnings()
        assert warning in found
        assert found.endswith("qkms cert intermediate node-1 --ca FOLDER`")
    else:
        assert signing.list_warnings() == []


def test_a_node_stops_signing_when_its_root_is_no_longer_trusted():
    signing = Signing(load(Path("example/node-1/node.toml")), Guard(()), lambda _: False, None)
    Path("example/node-1/ca.pem").write_bytes(Authority.generate("other").certificate_pem)
    with pytest.raises(QkmsError, match="under no root"):
        asyncio.run(signing.require_authority(accepts_chain=True))


async def test_a_node_signs_for_others_only_once_the_ledger_lists_its_ca():
    world = form_cluster(SUPPORTED)

    async def wait_for(condition, _):
        return condition(world.state)

    signing = Signing(load(Path("example/node-1/node.toml")), Guard(()), lambda _: False, wait_for)
    give_ca(world, "node-1", "1" * 64)
    with pytest.raises(QkmsError, match="until the cluster has recorded its new CA"):
        await signing.require_authority(accepts_chain=True)
    give_ca(world, "node-1", signing.find_intermediate())
    assert await signing.require_authority(accepts_chain=True) is signing.find_authority()


def test_a_companys_ca_is_no_nodes_although_its_name_fits():
    root = Authority.generate("Acme CA")
    own = root.sign_intermediate(generate_key(P256).public_key(), "issuing")
    assert read_intermediate(own.public_bytes(Encoding.DER)).is_for("issuing")

    def imitate(subject, *extensions):
        dates = own.not_valid_before_utc, own.not_valid_after_utc
        builder = x509.CertificateBuilder(own.issuer, subject, own.public_key(), 1, *dates, list(own.extensions))
        for extension in extensions:
            builder = builder.add_extension(extension, critical=False)
        return builder.sign(generate_key(P256), SHA256())

    organisation = x509.NameAttribute(x509.NameOID.ORGANIZATION_NAME, "Acme")
    assert is_node_intermediate(imitate(own.subject))
    assert not is_node_intermediate(imitate(x509.Name([organisation, *own.subject])))
    assert not is_node_intermediate(imitate(own.subject, x509.ExtendedKeyUsage([x509.OID_CLIENT_AUTH])))
    assert not is_node_intermediate(imitate(build_name("Acme CA Issuing 202401")))


def test_metrics_tell_the_expiry_of_the_root_and_of_the_nodes_own_intermediate():
    root, own, _ = (each.not_valid_after_utc.timestamp() for each in read_certificates(Path("example/ca/ca.pem")))
    for node, expected in (("node-1", {"ca": root, "intermediate_ca": own}), ("node-3", {"ca": root})):
        samples = next(FileState(load(Path("example", node, "node.toml"))).collect()).samples
        assert {s.labels["certificate"]: s.value for s in samples if s.labels["certificate"] != "node"} == expected
