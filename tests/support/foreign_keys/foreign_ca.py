"""A CA that issues certificates as SPIRE and cert-manager do: an hour long, with a URI name and no common name."""

from datetime import UTC, datetime, timedelta
from typing import NamedTuple
from uuid import uuid4

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding

from qkms.pki.chains import to_pem
from qkms.pki.leaf import build_name, private_pem

DOMAIN = "example.org"
WORKLOAD = f"spiffe://{DOMAIN}/ns/shop/sa/billing"
HOUR = timedelta(hours=1)


class Svid(NamedTuple):
    chain: list
    key: object

    @property
    def der(self):
        return [each.public_bytes(Encoding.DER) for each in self.chain]

    def mount(self, folder):
        """Writes tls.crt and tls.key as the kubelet does, by swapping the link `..data`. Returns their paths."""
        version = folder / f"..{uuid4()}"
        version.mkdir(parents=True)
        (version / "tls.crt").write_bytes(to_pem(self.chain))
        (version / "tls.key").touch(0o600)
        (version / "tls.key").write_bytes(private_pem(self.key))
        (folder / "..data_tmp").symlink_to(version.name)
        (folder / "..data_tmp").replace(folder / "..data")
        for name in ("tls.crt", "tls.key"):
            if not (folder / name).exists():
                (folder / name).symlink_to(f"..data/{name}")
        return folder / "tls.crt", folder / "tls.key"


class ForeignCa:
    """With `parent`, an intermediate. `key`: for example, that of another CA of this name, to cross-sign it."""

    def __init__(self, name="SPIRE", parent=None, key=None):
        self.key = key or ec.generate_private_key(ec.SECP256R1())
        self.name = build_name(name)
        constraints = x509.BasicConstraints(True, None)
        self.certificate = (parent or self)._sign(self.key, self.name, [constraints], -HOUR, 24 * HOUR)
        self.chain = [self.certificate, *parent.chain] if parent else []
        self.pem = to_pem([self.certificate])

    def issue(
        self, *uris, common_name="", subject=None, key=None, extensions=(), begin=timedelta(seconds=-10), end=HOUR
    ):
        key = key or ec.generate_private_key(ec.SECP256R1())
        names = [x509.SubjectAlternativeName(map(x509.UniformResourceIdentifier, uris))] if uris else []
        subject = subject or (build_name(common_name) if common_name else x509.Name([]))
        return Svid([self._sign(key, subject, [*names, *extensions], begin, end), *self.chain], key)

    def _sign(self, key, subject, extensions, begin, end):
        now = datetime.now(UTC)
        builder = x509.CertificateBuilder(
            self.name, subject, key.public_key(), x509.random_serial_number(), now + begin, now + end
        )
        for extension in extensions:
            builder = builder.add_extension(extension, critical=True)
        builder = builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), False)
        issuer = x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key())
        takes_hash = isinstance(self.key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey)
        return builder.add_extension(issuer, False).sign(self.key, hashes.SHA256() if takes_hash else None)
