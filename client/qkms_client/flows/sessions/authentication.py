"""Authenticates the two ends of a session by signatures with the keys of their certificates
(`qkms.crypto.session`).

A proof is LP(signature, certificate, intermediate certificates...). It is valid if the certificates lead to the CA
of this end's profile and are valid now, the first is a client certificate of the expected principal, and its key
has signed the statement. Signatures: ECDSA and RSA-PSS with SHA-256, Ed25519, Ed448, ML-DSA.

The principal is read from a certificate exactly as a node does it (`qkms_node.access.identity`).
"""

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, padding, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from OpenSSL import crypto

from qkms.crypto import labels
from qkms.crypto.session import MAX_TAG_BYTES, TAG_BYTES
from qkms.crypto.unreadable import UNREADABLE
from qkms.pki.algorithms import CLASSICAL_KEY, MlDsaKey, MlDsaPrivateKey, is_weakened_der
from qkms.redacted import Redacted
from qkms_client.errors import SessionNotAuthenticated
from qkms_client.profile import Profile

MAX_PROOF_BYTES = MAX_TAG_BYTES - TAG_BYTES
_SPIFFE = "spiffe://"
_FOR_CLIENTS = {ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE}
_PSS = padding.PSS(padding.MGF1(SHA256()), SHA256.digest_size)


class Authenticator(Redacted):
    """Proves this end's identity and verifies the other end's proof; `required`: refuse a session without one.

    The constructor reads the profile's files. Raises ProfileInvalid.
    """

    def __init__(self, profile: Profile, *, required: bool) -> None:
        self.required = required
        self._ca, self._certificate, self._private_key = profile.read_tls()

    def unproven(self, problem: str) -> str:
        """Returns the problem, or raises it as SessionNotAuthenticated if authentication is required."""
        if self.required:
            raise SessionNotAuthenticated(problem)
        return problem

    def prove(self, statement: bytes) -> bytes:
        """Creates this end's proof. Raises SessionNotAuthenticated if its key cannot sign."""
        try:
            leaf, *others = x509.load_pem_x509_certificates(self._certificate)
            key = load_pem_private_key(self._private_key, None)
            if key.public_key() != leaf.public_key():
                raise ValueError
            signature = _sign(key, statement)
        except UNREADABLE:
            # Not chained: the library's message may quote the key.
            raise SessionNotAuthenticated(
                "this end cannot sign: the profile's private_key does not match its certificate, "
                "or is not an EC, RSA, Ed25519, Ed448 or ML-DSA key"
            ) from None
        # Without self-signed roots: the other end has the ones that it trusts.
        chain = [leaf, *(each for each in others if each.subject != each.issuer)]
        proof = labels.lp(signature, *(each.public_bytes(Encoding.DER) for each in chain))
        if len(proof) > MAX_PROOF_BYTES:
            raise SessionNotAuthenticated(
                f"this end's certificates and signature are {len(proof)} bytes, the limit is {MAX_PROOF_BYTES}; "
                "remove certificates that do not lead to the CA from the profile's certificate file"
            )
        return proof

    def check(self, principal: str, statement: bytes, proof: bytes) -> None:
        """Verifies the proof of `principal` for this statement. Raises SessionNotAuthenticated."""
        try:
            signature, *certificates = _parts(proof)
            leaf, *others = (x509.load_der_x509_certificate(each) for each in certificates)
            named = principal_of(leaf)
            key = leaf.public_key()
            for_clients = _is_for_clients(leaf)
        except UNREADABLE as error:
            raise SessionNotAuthenticated(
                f"the certificate presented for {principal} cannot be read ({type(error).__name__})"
            ) from None
        if named != principal:
            raise SessionNotAuthenticated(f"the certificate presented for {principal} names {named or 'nobody'}")
        if not for_clients:
            raise SessionNotAuthenticated(
                f"{principal}'s certificate does not allow client authentication; issue another"
            )
        self._check_chain(principal, leaf, others)
        try:
            _verify(key, signature, statement)
        except UNREADABLE:
            raise SessionNotAuthenticated(
                f"{principal} has not signed this session: there is a man in the middle"
            ) from None

    def _check_chain(self, principal: str, leaf: x509.Certificate, others: list[x509.Certificate]) -> None:
        store = crypto.X509Store()
        # As in gRPC: the profile may name only an intermediate CA.
        store.set_flags(crypto.X509StoreFlags.PARTIAL_CHAIN)
        try:
            for anchor in x509.load_pem_x509_certificates(self._ca):
                store.add_cert(crypto.X509.from_cryptography(anchor))
            untrusted = [crypto.X509.from_cryptography(each) for each in others]
            chain = crypto.X509StoreContext(
                store, crypto.X509.from_cryptography(leaf), untrusted
            ).get_verified_chain()
        except (crypto.X509StoreContextError, crypto.Error, *UNREADABLE) as error:
            raise SessionNotAuthenticated(
                f"{principal}'s certificate is not valid under the CA of this profile ({error}); renew it, append "
                "intermediate certificates to its file, or add its CA to the ca file of this profile, unless "
                "that is the CA of a foreign trust domain"
            ) from None
        if is_weakened_der([crypto.dump_certificate(crypto.FILETYPE_ASN1, each) for each in chain]):
            raise SessionNotAuthenticated(f"{principal}'s certificate {CLASSICAL_KEY}; issue another")


def runs_older_release(peer: str) -> str:
    """The problem message for a peer that does not sign."""
    return (
        f"{peer} does not sign sessions: it runs an older release (0.1.0-preview); upgrade it. "
        "If it does not, there is a man in the middle"
    )


def principal_of(certificate: x509.Certificate) -> str:
    """The only SPIFFE URI of a certificate, else its common name, else "". Raises one of UNREADABLE."""
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        uris = set(names.get_values_for_type(x509.UniformResourceIdentifier))
    except x509.ExtensionNotFound:
        uris = set()
    ids = [uri for uri in uris if uri.startswith(_SPIFFE)]
    if ids:
        return ids[0] if len(ids) == 1 else ""
    common = [str(each.value) for each in certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)]
    return common[0] if common and not common[0].lower().startswith(_SPIFFE) else ""


def _is_for_clients(certificate: x509.Certificate) -> bool:
    """Whether the certificate allows client authentication in TLS; one without usage extensions does."""
    extensions = {each.oid: each.value for each in certificate.extensions}
    usage = extensions.get(x509.KeyUsage.oid)
    purposes = extensions.get(x509.ExtendedKeyUsage.oid)
    return (not isinstance(usage, x509.KeyUsage) or usage.digital_signature) and (
        not isinstance(purposes, x509.ExtendedKeyUsage) or not _FOR_CLIENTS.isdisjoint(purposes)
    )


def _sign(key: object, statement: bytes) -> bytes:
    match key:
        case ec.EllipticCurvePrivateKey():
            return key.sign(statement, ec.ECDSA(SHA256()))
        case rsa.RSAPrivateKey():
            return key.sign(statement, _PSS, SHA256())
        case ed25519.Ed25519PrivateKey() | ed448.Ed448PrivateKey():
            return key.sign(statement)
        case _ if isinstance(key, MlDsaPrivateKey):
            return key.sign(statement)
    raise ValueError


def _verify(key: object, signature: bytes, statement: bytes) -> None:
    match key:
        case ec.EllipticCurvePublicKey():
            key.verify(signature, statement, ec.ECDSA(SHA256()))
        case rsa.RSAPublicKey():
            key.verify(signature, statement, _PSS, SHA256())
        case ed25519.Ed25519PublicKey() | ed448.Ed448PublicKey():
            key.verify(signature, statement)
        case _ if isinstance(key, MlDsaKey):
            key.verify(signature, statement)
        case _:
            raise InvalidSignature


def _parts(joined: bytes) -> list[bytes]:
    """Splits what `labels.lp` has joined. Raises ValueError."""
    parts = []
    while joined:
        end = 2 + int.from_bytes(joined[:2], "big")
        if not 2 <= end <= len(joined):
            raise ValueError("truncated proof")
        parts.append(joined[2:end])
        joined = joined[end:]
    return parts
