"""The CAs and clients of a foreign trust domain, which episodes revoke. Equal in every run and process."""

import hashlib
from dataclasses import dataclass
from functools import cache

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from msgspec.structs import replace

from qkms.pki.chains import to_pem
from qkms.pki.hierarchy import parse_certificates
from qkms.pki.leaf import build_name, private_pem
from qkms_chaos.simulation.cluster.pki import BEGIN, END
from qkms_node.config.node import Config
from qkms_node.config.sections import Rule, TrustDomain

DOMAIN = "vendors.test"
VENDORS = 3
_PARENTS = {"root": "", "listed": "root", "unlisted": "root", "lowest": "listed", "other": ""}
"""The CAs of one vendor. Nodes trust all but `unlisted`, which its clients present."""


@dataclass(frozen=True)
class VendorClient:
    """`cas`: the names of the CAs above it, its own first. `certificate` is followed by that of its own CA."""

    cas: tuple[str, ...]
    serial: int
    certificate: bytes
    private_key: bytes


@dataclass(frozen=True)
class Vendor:
    """A vendor's CAs, as PEM by name, and its clients.

    Each CA has issued two client certificates: one with the serial number 1, and one with a number of its own.
    """

    cas: dict[str, bytes]
    clients: tuple[VendorClient, ...]

    def get_key_hash(self, ca: str) -> str:
        """The name of a CA in a revocation."""
        return parse_certificates(self.cas[ca])[0].key_hash


@cache
def build_vendor(number: int) -> Vendor:
    """Builds a vendor's certificates without using the run's randomness, since Ed25519 signs without any."""
    names = {ca: f"vendor {number} {ca}" for ca in _PARENTS}
    keys = {ca: ed25519.Ed25519PrivateKey.from_private_bytes(_derive(name)) for ca, name in names.items()}

    def sign(
        name: str, key: ed25519.Ed25519PublicKey | ec.EllipticCurvePublicKey, by: str, serial: int, uri: str = ""
    ) -> bytes:
        extension: x509.ExtensionType = x509.BasicConstraints(ca=True, path_length=None)
        if uri:
            extension = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(uri)])
        builder = x509.CertificateBuilder(build_name(names[by]), build_name(name), key, serial, BEGIN, END)
        return to_pem([builder.add_extension(extension, critical=not uri).sign(keys[by], None)])

    cas = {ca: sign(names[ca], keys[ca].public_key(), parent or ca, 2) for ca, parent in _PARENTS.items()}
    clients = []
    for ca, name in names.items():
        path = [ca]
        while parent := _PARENTS[path[-1]]:
            path.append(parent)
        for serial in (1, int.from_bytes(_derive(name)[:16])):
            key = ec.derive_private_key(int.from_bytes(_derive(f"{name} {serial}")[:24]), ec.SECP256R1())
            certificate = sign("client", key.public_key(), ca, serial, f"spiffe://{DOMAIN}/{number}/client")
            clients.append(VendorClient(tuple(path), serial, certificate + cas[ca], private_pem(key)))
    return Vendor(cas, tuple(clients))


def trust_vendors(config: Config) -> Config:
    """Lets the vendors' clients draw random bytes at a node."""
    bundle = config.tls.ca.with_name("vendors.pem")
    cas = (item for number in range(VENDORS) for item in build_vendor(number).cas.items())
    bundle.write_bytes(b"".join(pem for name, pem in cas if name != "unlisted"))
    rule = Rule(principals=(f"spiffe://{DOMAIN}/*",), actions=("crypto.random",))
    return replace(
        config,
        tls=replace(config.tls, trust_domains=(*config.tls.trust_domains, TrustDomain(DOMAIN, bundle))),
        access=replace(config.access, rules=(*config.access.rules, rule)),
    )


def _derive(label: str) -> bytes:
    return hashlib.sha256(label.encode()).digest()
