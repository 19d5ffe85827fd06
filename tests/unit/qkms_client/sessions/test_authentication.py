"""Proofs of identity: key types, certificate files, chains, key usage and names."""

from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from foreign_keys.signing_keys import KEYS, key
from qkms_client.errors import SessionNotAuthenticated
from qkms_client.flows.sessions.authentication import Authenticator, principal_of
from qkms_client.profile import Profile
from qkms_node.access import identity
from qkms_node.errors import QkmsError

NAME = "spiffe://corp.example/payments"
STATEMENT = b"what both ends agreed on"
NOW = datetime.now(UTC)
DAY = timedelta(days=1)
EC_PARAMETERS = b"-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n"


def uri(name: str = NAME) -> x509.SubjectAlternativeName:
    return x509.SubjectAlternativeName([x509.UniformResourceIdentifier(name)])


def common_names(*names: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name) for name in names])


class Issued:
    """A certificate with its key and its chain."""

    def __init__(
        self,
        names: Sequence[str],
        kind: str = "P-256",
        issuer: Issued | None = None,
        *extensions: x509.ExtensionType,
        ca: bool = False,
        ends: datetime = NOW + 30 * DAY,
    ) -> None:
        self.key = key(kind, len(names[0]))
        signer = issuer or self
        self.name = common_names(*names)
        builder = x509.CertificateBuilder(
            signer.name, self.name, self.key.public_key(), x509.random_serial_number()
        )
        builder = builder.not_valid_before(NOW - 60 * DAY).not_valid_after(ends)
        for extension in (*([x509.BasicConstraints(ca=True, path_length=None)] if ca else []), *extensions):
            builder = builder.add_extension(extension, critical=isinstance(extension, x509.BasicConstraints))
        plain = not isinstance(signer.key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey)
        self.certificate = builder.sign(signer.key, None if plain else hashes.SHA256())
        self.pem = self.certificate.public_bytes(Encoding.PEM)

    def private(self, form: PrivateFormat = PrivateFormat.PKCS8) -> bytes:
        return self.key.private_bytes(Encoding.PEM, form, NoEncryption())


def authenticator(folder: Path, ca: bytes, certificate: bytes, private_key: bytes) -> Authenticator:
    files = [folder / name for name in ("ca.pem", "certificate.pem", "private.key")]
    for file, content in zip(files, (ca, certificate, private_key), strict=True):
        file.write_bytes(content)
    return Authenticator(Profile({"node-1": "127.0.0.1:1"}, *files), required=True)


@pytest.mark.parametrize("issuer", ["P-256", "RSA", "Ed25519", "ML-DSA-65"])
@pytest.mark.parametrize("kind", KEYS)
def test_every_key_type_signs_and_verifies_proofs(tmp_path: Path, kind: str, issuer: str) -> None:
    root = Issued(["root"], issuer, ca=True)
    leaf = Issued(["payments"], kind, root, uri())
    end = authenticator(tmp_path, root.pem, leaf.pem, leaf.private())
    proof = end.prove(STATEMENT)
    end.check(NAME, STATEMENT, proof)
    with pytest.raises(SessionNotAuthenticated, match="has not signed this session"):
        end.check(NAME, STATEMENT + b"!", proof)
    with pytest.raises(SessionNotAuthenticated, match=f"names {NAME}"):
        end.check("spiffe://corp.example/ledger", STATEMENT, proof)


@pytest.mark.parametrize("kind", ["P-256", "RSA"])
def test_private_keys_are_read_in_every_form_that_tls_takes(tmp_path: Path, kind: str) -> None:
    root = Issued(["root"], ca=True)
    leaf = Issued(["payments"], kind, root, uri())
    older = leaf.private(PrivateFormat.TraditionalOpenSSL)
    for private in (older, EC_PARAMETERS + older, leaf.pem + older):
        end = authenticator(tmp_path, root.pem, leaf.pem, private)
        end.check(NAME, STATEMENT, end.prove(STATEMENT))


def test_intermediate_certificates_reach_the_other_end(tmp_path: Path) -> None:
    root = Issued(["root"], "RSA", ca=True)
    region = Issued(["region"], "RSA", root, ca=True)
    site = Issued(["site a"], "P-384", region, ca=True)
    leaf = Issued(["payments"], "RSA", site, uri())
    whole = leaf.pem + site.pem + region.pem + root.pem
    proof = authenticator(tmp_path, root.pem, whole, leaf.private()).prove(STATEMENT)
    assert root.certificate.public_bytes(Encoding.DER) not in proof

    judge = authenticator(tmp_path, root.pem, leaf.pem, leaf.private())
    judge.check(NAME, STATEMENT, proof)
    with pytest.raises(SessionNotAuthenticated, match="append intermediate certificates to its file"):
        judge.check(NAME, STATEMENT, judge.prove(STATEMENT))
    # As with gRPC, a profile may trust an intermediate CA, or several CAs.
    for trusted in (site.pem, Issued(["other"], ca=True).pem + root.pem):
        authenticator(tmp_path, trusted, leaf.pem, leaf.private()).check(NAME, STATEMENT, proof)


def test_a_service_issues_no_certificates(tmp_path: Path) -> None:
    root = Issued(["root"], ca=True)
    mallory = Issued(["mallory"], "P-256", root, uri("spiffe://corp.example/mallory"))
    forged = Issued(["payments"], "P-256", mallory, uri())
    end = authenticator(tmp_path, root.pem, forged.pem + mallory.pem, forged.private())
    with pytest.raises(SessionNotAuthenticated, match="not valid under the CA of this profile"):
        end.check(NAME, STATEMENT, end.prove(STATEMENT))


def test_an_expired_certificate_is_refused(tmp_path: Path) -> None:
    root = Issued(["root"], ca=True)
    leaf = Issued(["payments"], "P-256", root, uri(), ends=NOW - DAY)
    end = authenticator(tmp_path, root.pem, leaf.pem, leaf.private())
    with pytest.raises(SessionNotAuthenticated, match="certificate has expired"):
        end.check(NAME, STATEMENT, end.prove(STATEMENT))


def usage(*, sign: bool) -> x509.KeyUsage:
    return x509.KeyUsage(sign, False, not sign, False, False, False, False, False, False)


@pytest.mark.parametrize(
    ("extension", "taken"),
    [
        (x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), False),
        (x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]), True),
        (usage(sign=False), False),
        (usage(sign=True), True),
    ],
    ids=["servers", "clients too", "encryption", "signatures"],
)
def test_a_certificate_must_allow_its_use(tmp_path: Path, extension: Any, taken: bool) -> None:
    root = Issued(["root"], ca=True)
    leaf = Issued(["payments"], "P-256", root, uri(), extension)
    end = authenticator(tmp_path, root.pem, leaf.pem, leaf.private())
    proof = end.prove(STATEMENT)
    if taken:
        end.check(NAME, STATEMENT, proof)
        return
    with pytest.raises(SessionNotAuthenticated, match="does not allow client authentication"):
        end.check(NAME, STATEMENT, proof)


@pytest.mark.parametrize(
    ("names", "uris"),
    [
        (["payments"], []),
        (["payments"], [NAME]),
        (["payments"], ["https://corp.example", NAME]),
        (["payments"], [NAME, "spiffe://corp.example/other"]),
        (["payments"], ["https://corp.example"]),
        (["payments", "other"], []),
        ([NAME], []),
        (["SPIFFE://x"], []),
        ([NAME], ["spiffe://corp.example/other"]),
        ([], []),
    ],
)
def test_client_and_node_read_the_same_principal(names: list[str], uris: list[str]) -> None:
    leaf = Issued(["x"])
    builder = x509.CertificateBuilder(leaf.name, common_names(*names), leaf.key.public_key(), 1, NOW, NOW + DAY)
    if uris:
        alternatives = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(each) for each in uris])
        builder = builder.add_extension(alternatives, critical=False)
    seen = {"x509_common_name": [name.encode() for name in names], "peer_uri": [each.encode() for each in uris]}
    to_a_node = ""
    with suppress(QkmsError):
        to_a_node = identity.principal(seen)
    assert principal_of(builder.sign(leaf.key, hashes.SHA256())) == to_a_node


def test_a_chain_too_long_for_the_nodes_is_reported_to_its_owner(tmp_path: Path) -> None:
    root = Issued(["root"], "RSA", ca=True)
    leaf = Issued(["payments"], "P-256", root, uri())
    many = b"".join(Issued([f"ca {number}"], "RSA", root, ca=True).pem for number in range(48))
    with pytest.raises(SessionNotAuthenticated, match="the limit is 32736"):
        authenticator(tmp_path, root.pem, leaf.pem + many, leaf.private()).prove(STATEMENT)


def test_an_authenticator_shows_nothing(tmp_path: Path) -> None:
    leaf = Issued(["payments"], "P-256", None, uri())
    assert repr(authenticator(tmp_path, leaf.pem, leaf.pem, leaf.private())) == "Authenticator(redacted)"
