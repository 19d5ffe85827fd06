"""`qkms cert intermediate` makes a running node a signing node."""

# ruff: noqa: ASYNC240

import asyncio
import json
import shutil
import subprocess
from datetime import timedelta
from pathlib import Path
from unittest.mock import AsyncMock

import grpc
import pytest
from click.testing import CliRunner
from cryptography import x509
from structlog.testing import capture_logs

from one_node.local_node import ALICE, local_node
from qkms.pki.algorithms import generate_key
from qkms.pki.authority import Authority, Subject, create_passphrase, read_certificates
from qkms.pki.chains import to_pem
from qkms.pki.development import DevelopmentPki, Identity
from qkms.pki.renewal import create_renewal_request
from qkms.v1 import enrol_pb2 as pb
from qkms.v1 import enrol_pb2_grpc
from qkms_client import AsyncClient, errors
from qkms_client.cli.main import main
from qkms_client.transport.identity import renewal
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.waits import patient
from qkms_node.access.certificate_uses import find_last_used, list_unrevoked
from qkms_node.config.sections import EnrolSection, Rule
from qkms_node.ledger.members.cluster_version import RECOVERY, cluster_version
from qkms_node.service.certificates.inventory import Inventory
from sdk_rigs.profile_files import write_profile

pytestmark = [pytest.mark.node, pytest.mark.slow]

BOB = Identity("service", "bob")
RULES = (
    Rule(principals=("*",), actions=("*",), keys=("*",)),
    Rule(principals=(BOB.uri,), actions=("certificates.intermediate",), keys=("*",), effect="deny"),
)


@pytest.fixture
async def node(tmp_path, monkeypatch):
    """A node without a CA. The folder `ca` has its root."""
    monkeypatch.chdir(tmp_path)
    root = DevelopmentPki(tmp_path / "pki").authority
    Path("ca").mkdir()
    Path("ca/ca.pem").write_bytes(root.certificate_pem)
    root.save_key(Path("ca/ca.key"), create_passphrase(Path("ca/ca.passphrase")))
    enrol = EnrolSection(listen=f"127.0.0.1:{free_ports(1)[0]}")
    async with local_node(tmp_path, RULES, enrol=enrol) as running:
        yield running


async def qkms(node, line, identity=ALICE, status=0):
    profile = Path(f"{identity.name}.toml")
    write_profile(node.profile(identity), profile)
    with capture_logs():  # those of the node would go to the command's stdout
        done = await asyncio.to_thread(
            CliRunner().invoke, main, ["--profile", str(profile), "cert", *line.split()]
        )
    assert (done.exit_code == 0) == (status == 0), done.output
    assert done.exception is None or isinstance(done.exception, SystemExit), done.exception
    return done.stderr if status else done.stdout


async def read_status(node):
    async with AsyncClient(node.profile()) as client:
        return await client.status()


async def renew(node, **fields):
    csr = create_renewal_request(node.profile().certificate.read_bytes(), node.profile().ca.read_bytes())[1]
    async with node.channel() as channel:
        stub = enrol_pb2_grpc.EnrolServiceStub(channel)
        return await stub.RenewCertificate(pb.RenewCertificateRequest(csr=csr, **fields))


def openssl(line):
    subprocess.run(["openssl", *line.split()], check=True, capture_output=True)


async def test_a_node_signs_at_once_and_the_client_stores_the_chain(node):
    assert not (await read_status(node)).signs
    [row] = json.loads(await qkms(node, "intermediate node-1 --ca ca --json"))
    status = await read_status(node)
    assert (status.signs, list(status.warnings)) == (True, [])
    [recorded] = read_certificates(Path("ca/intermediates/node-1.pem"))
    assert recorded.subject.rfc4514_string() == f"CN={row['ca']}"
    assert recorded.extensions.get_extension_for_class(x509.BasicConstraints).value.path_length == 0
    assert read_certificates(Path("ca/ca.pem"))[1:] == [recorded]

    profile = node.profile()
    for _ in range(2):  # the second time, it authenticates with the chain
        await asyncio.to_thread(renewal.renew, profile)
        assert read_certificates(profile.certificate)[1:] == [recorded]
    openssl(f"verify -x509_strict -CAfile {profile.ca} -untrusted {profile.certificate} {profile.certificate}")
    await qkms(node, f"renew {shutil.copy(profile.certificate, 'copy.pem')} --ca ca")
    assert len(read_certificates(Path("copy.pem"))) == 1


async def test_a_new_intermediate_has_a_new_key_and_replaces_the_old_one(node):
    for _ in range(2):
        await qkms(node, "intermediate node-1 --ca ca")
    _, first, second = read_certificates(Path("ca/ca.pem"))
    assert first.public_key() != second.public_key()
    assert first.subject != second.subject
    assert read_certificates(Path("ca/intermediates/node-1.old.pem")) == [first]
    assert x509.load_der_x509_certificate((await renew(node, accepts_chain=True)).chain[0]) == second
    assert [path.name for path in Path("pki/node").glob("*-ca.key*")] == ["node-1-ca.key"]


async def test_an_older_client_is_served_only_with_a_listed_intermediate(node):
    await qkms(node, "intermediate node-1 --ca ca")
    with pytest.raises(grpc.aio.AioRpcError, match="cannot store the chain"):
        await renew(node)
    shutil.copy("ca/ca.pem", node.config.tls.ca)
    assert (await renew(node)).certificate


async def test_the_steps_one_by_one(node):
    Path("node.csr").write_text(await qkms(node, "intermediate node-1 --request"))
    await qkms(node, "intermediate node-1 --request")  # must not replace the key
    Path("node.pem").write_text(await qkms(node, "intermediate node-1 --ca ca --csr node.csr"))
    assert not (await read_status(node)).signs
    for _ in range(2):
        await qkms(node, "intermediate node-1 --certificate node.pem")
    assert (await read_status(node)).signs


async def test_a_company_signs_with_rsa_below_an_issuing_ca(node):
    Path("node.csr").write_text(await qkms(node, "intermediate node-1 --request"))
    new = "req -newkey rsa:2048 -nodes"
    is_ca = "-addext basicConstraints=critical,CA:true"
    openssl(f"{new} -x509 -days 999 -subj /CN=Root -keyout root.key -out root.pem")
    openssl(f"{new} {is_ca} -subj /CN=Issuing -keyout issuing.key -out issuing.csr")
    for name, by in (("issuing", "root"), ("node", "issuing")):
        sign = f"-CA {by}.pem -CAkey {by}.key -days 900 -copy_extensions copy"
        openssl(f"x509 -req -in {name}.csr {sign} -out {name}.pem")
    Path("chain.pem").write_text(Path("node.pem").read_text() + Path("issuing.pem").read_text())
    assert "must have its root" in await qkms(node, "intermediate node-1 --certificate chain.pem", status=1)
    node.config.tls.ca.write_text(node.config.tls.ca.read_text() + Path("root.pem").read_text())
    assert "intermediates above it" in await qkms(node, "intermediate node-1 --certificate node.pem", status=1)
    await qkms(node, "intermediate node-1 --certificate chain.pem")
    profile = node.profile()
    for _ in range(2):
        await asyncio.to_thread(renewal.renew, profile)
    assert read_certificates(profile.certificate)[1:] == read_certificates(Path("chain.pem"))


async def test_files_for_a_node_that_is_down(node):
    await qkms(node, "intermediate node-1 --ca ca --dir out")
    for file in Path("out").iterdir():
        shutil.copy(file, Path("pki/node", file.name.replace("node", "node-1")))
    assert (await read_status(node)).signs


async def test_unusable_certificates_leave_the_current_intermediate(node):
    await qkms(node, "intermediate node-1 --ca ca")
    before = (await renew(node, accepts_chain=True)).chain
    key = x509.load_pem_x509_csr((await qkms(node, "intermediate node-1 --request")).encode()).public_key()
    root = Authority.open(Path("ca"))
    day = timedelta(days=1)
    for certificate, message in (
        (root.sign_intermediate(generate_key().public_key(), "node-1"), "does not answer this node's request"),
        (Authority.generate("other").sign_intermediate(key, "node-1"), "must have its root"),
        (root.sign(key, Subject("spiffe://qkms.dev/node/node-1", "leaf"), 999 * day), "must be a valid CA"),
        (root.sign_intermediate(key, "node-1", 30 * day), "before a certificate of ca.leaf_lifetime_s would"),
    ):
        Path("bad.pem").write_bytes(to_pem([certificate]))
        assert message in await qkms(node, "intermediate node-1 --certificate bad.pem", status=1)
    assert (await renew(node, accepts_chain=True)).chain == before


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("node-1", "give one of"),
        ("node-1 --request --days 9", "need --ca"),
        ("node-1 node-2 --request", "name one node"),
        ("../x --ca ca --dir out", "is not a node id"),
        ("node-9 --ca ca", "node-9 is not a member"),
        ("node-1 --ca ca --csr ca/ca.pem", "not a readable certificate signing request"),
        ("node-1 --certificate ca/ca.key", "has no certificate"),
        ("node-1 --ca ca --days 30", "ca.leaf_lifetime_s"),
    ],
)
async def test_bad_input_changes_nothing(node, line, message):
    assert message in await qkms(node, f"intermediate {line}", status=1)
    assert len(read_certificates(Path("ca/ca.pem"))) == 1
    assert not (await read_status(node)).signs


async def test_a_renewal_at_a_node_connects_once_with_the_result(node):
    await node.node.wait_root()
    await qkms(node, "intermediate node-1 --ca ca")
    await qkms(node, "renew", BOB)
    await node.node.base.inventory.flush()
    with node.node.base.store.view() as state:
        last = find_last_used(state, list_unrevoked(state, BOB.uri))
    assert last.renews


async def test_it_needs_a_permission_and_a_certificate(node):
    assert "certificates.intermediate" in await qkms(node, "intermediate node-1 --ca ca", BOB, status=1)
    credentials = grpc.ssl_channel_credentials(node.config.tls.ca.read_bytes())
    async with grpc.aio.secure_channel(node.config.enrol.listen, credentials) as channel:
        stub = enrol_pb2_grpc.EnrolServiceStub(channel)
        with pytest.raises(grpc.aio.AioRpcError, match="requires a certificate"):
            await stub.RequestIntermediate(pb.RequestIntermediateRequest(node_id="node-1"))
        with pytest.raises(grpc.aio.AioRpcError, match="requires a certificate"):
            await stub.InstallIntermediate(pb.InstallIntermediateRequest(node_id="node-1"))
    assert not list(Path("pki/node").glob("*-ca*"))


async def test_a_forged_certificate_does_not_escape_by_a_renewal_just_before_the_revocation(node, monkeypatch):
    assert await node.node.base.store.wait_for(lambda state: cluster_version(state) >= RECOVERY, patient(5))
    await node.node.base.inventory.flush()
    monkeypatch.setattr(Inventory, "flush", AsyncMock())
    await qkms(node, "intermediate node-1 --ca ca")
    await qkms(node, "intermediate node-2 --ca ca --dir stolen")
    stolen = Authority.load(Path("ca/ca.pem"), Path("stolen/node-ca.key"), Path("stolen/node-ca.passphrase"))
    forged = node.profile(BOB)
    for file, content in zip(
        (forged.certificate, forged.private_key), stolen.issue(Subject(BOB.uri, "forged")), strict=True
    ):
        file.write_bytes(content)
    await asyncio.to_thread(renewal.renew, forged)
    await qkms(node, "revoke --issuer ca/intermediates/node-2.pem --keep-known-before 2020-01-01")
    async with AsyncClient(forged) as thief:
        with pytest.raises(errors.PermissionDenied, match="revoked"):
            await thief.status()
