"""Keys follow their CA, and no verifier accepts a classical key under a CA that allows only ML-DSA."""

from datetime import UTC, datetime, timedelta

import pytest
from cryptography.hazmat.primitives import hashes

from foreign_keys.classical_chains import WEAKENED, sign_chain
from qkms import tls
from qkms.backups import signature as backup_signature
from qkms.errors import BackupRejected
from qkms.fs.pem import PemText
from qkms.pki.algorithms import ML_DSA, P256, algorithm_of_renewal, algorithm_under_file, generate_key
from qkms.pki.authority import Authority, AuthorityUnusable, CsrRefused, Subject, _build_ca, create_successor
from qkms.pki.identifiers import split_certificates
from qkms.pki.leaf import build_name
from qkms_client.errors import SessionNotAuthenticated
from qkms_client.flows.sessions.authentication import Authenticator
from qkms_client.profile import Profile
from qkms_node.setup.join_input import JoinFailed, find_trusted_ca

NODE = Subject("spiffe://example/node/node-1", "node-1", ["localhost"])
DAY = timedelta(days=1)


@pytest.fixture(scope="module")
def root():
    return Authority.generate("example CA", algorithm=ML_DSA)


@pytest.fixture(scope="module")
def company():
    key = generate_key(ML_DSA)
    name = build_name("company")
    builder = _build_ca(name, key.public_key(), datetime.now(UTC) - DAY, datetime.now(UTC) + 99 * DAY, None)
    return Authority(key, [builder.issuer_name(name).sign(key, None)])


def load(ca, pair):
    return [PemText(ca.certificate_pem)], *map(PemText, pair)


def shake_hands(client_context, server_context):
    client = tls.Session(client_context)
    server = tls.Session(server_context)
    while not server.established:
        client.receive(server.drain())
        server.receive(client.drain())
    return server


def as_client(ca, pair):
    shake_hands(tls.client_context(*load(ca, pair)), tls.server_context(*load(ca, ca.issue(NODE))))


def as_server_of_a_login(ca, pair):
    """The client has no certificate, and its CA file lists the intermediates, at which its chains then end."""
    intermediates = pair[0].partition(b"-----END CERTIFICATE-----\n")[2]
    client = tls.client_context([PemText(ca.certificate_pem + intermediates)], partial_chain=True)
    shake_hands(client, tls.server_context(*load(ca, pair), client_certificates="none"))


def as_enrolling_node(ca, pair):
    presented = split_certificates(pair[0] + ca.certificate_pem)
    find_trusted_ca("node-1", presented, ca.certificate.fingerprint(hashes.SHA256()).hex())


def as_end_of_a_session(ca, pair):
    [trusted], *files = load(ca, pair)
    end = Authenticator(Profile({"node-1": "127.0.0.1:1"}, trusted, *files), required=True)
    end.check(NODE.uri, b"statement", end.prove(b"statement"))


def as_signer_of_a_backup(ca, pair):
    signature = backup_signature.parse_signature(backup_signature.Signer(*pair).sign(bytes(32), 0))
    backup_signature.verify_signer(signature, ca.trusted, "node-1", datetime.now(UTC))


ROLES = [as_client, as_server_of_a_login, as_enrolling_node, as_end_of_a_session, as_signer_of_a_backup]


@pytest.mark.parametrize("present", ROLES)
def test_every_verifier_refuses_a_classical_key(root, present):
    present(root, sign_chain(root, NODE, [ML_DSA, ML_DSA]))
    for algorithms in WEAKENED.values():
        with pytest.raises((tls.TlsError, JoinFailed, SessionNotAuthenticated, BackupRejected), match="classical"):
            present(root, sign_chain(root, NODE, algorithms))


@pytest.mark.parametrize("present", ROLES)
def test_a_companys_ml_dsa_root_may_certify_any_key_at_any_depth(company, present):
    for algorithms in (*WEAKENED.values(), [ML_DSA] * 3):
        present(company, sign_chain(company, NODE, algorithms))


def test_a_companys_ml_dsa_root_switches_no_key(company):
    assert company.algorithm == algorithm_under_file(company.certificate_pem) == P256
    for algorithm in (P256, ML_DSA):
        assert (
            algorithm_of_renewal(sign_chain(company, NODE, [algorithm])[0], company.certificate_pem) == algorithm
        )


def test_the_ca_signs_no_classical_key(root):
    key = generate_key(P256).public_key()
    for sign in (
        lambda: root.sign(key, NODE, DAY),
        lambda: root.sign_intermediate(key, "node-1"),
        lambda: root.renew(root.issue(NODE)[0], DAY, key),
    ):
        with pytest.raises(CsrRefused, match="signs only ML-DSA"):
            sign()


def test_a_successor_keeps_the_algorithm_unless_it_is_changed(root, tmp_path):
    assert create_successor(tmp_path / "same", root.certificate_pem).algorithm == ML_DSA
    assert create_successor(tmp_path / "back", root.certificate_pem, P256).algorithm == P256
    bundle = (tmp_path / "back/bundle.pem").read_bytes()
    assert algorithm_of_renewal(root.issue(NODE)[0], bundle) == P256
    assert algorithm_under_file(bundle) == ML_DSA  # a login must work whichever of the two signs it


def test_an_old_cryptography_is_named_before_anything_is_written(tmp_path, monkeypatch):
    Authority.create(tmp_path / "ca", "example CA", algorithm=ML_DSA)
    monkeypatch.setattr("cryptography.__version__", "48.0.0")
    with pytest.raises(AuthorityUnusable, match="cryptography>=49"):
        Authority.open(tmp_path / "ca")
    with pytest.raises(AuthorityUnusable, match="cryptography>=49"):
        Authority.create(tmp_path / "new", "example CA", algorithm=ML_DSA)
    assert not (tmp_path / "new").exists()


@pytest.mark.parametrize("require_hybrid", [False, True])
@pytest.mark.parametrize("offer", ["SecP256r1MLKEM768:P-256", "P-384:SecP384r1MLKEM1024"])
def test_a_server_takes_ml_kem_with_a_nist_curve(root, offer, require_hybrid):
    files = load(root, root.issue(NODE))
    client = tls.client_context(*files)
    assert tls._lib.SSL_CTX_set1_curves_list(client.openssl._context, offer.encode())
    group = shake_hands(client, tls.server_context(*files, require_hybrid=require_hybrid)).group
    assert group == max(offer.split(":"), key=len)
