"""Certificates as issued by a vendor of KMEs: its own CA, RSA, no SPIFFE URIs."""

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID

DAY = timedelta(days=1)


class Pair:
    """A certificate and its key as files."""

    def __init__(self, folder: Path, certificate: x509.Certificate, key: rsa.RSAPrivateKey) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self.content = certificate
        name = self.serial
        self.certificate = folder / f"{name}.crt"
        self.certificate.write_bytes(certificate.public_bytes(Encoding.PEM))
        self.private_key = folder / f"{name}.key"
        self.private_key.write_bytes(
            key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption())
        )

    @property
    def serial(self) -> str:
        """The serial number in upper-case hexadecimal digits, as KMEs that pin certificates have it."""
        return f"{self.content.serial_number:X}"

    @property
    def fingerprint(self) -> str:
        """The fingerprint as printed by `openssl x509 -fingerprint -sha256`."""
        return self.content.fingerprint(hashes.SHA256()).hex(":").upper()


class Vendor:
    """A vendor's CA in a folder."""

    def __init__(self, folder: Path, name: str = "QuantumWare") -> None:
        self._folder = folder
        self._key = rsa.generate_private_key(65_537, 2048)
        self._name = _named(f"{name} Devices CA")
        authority = self._signed(self._name, self._key, [], x509.BasicConstraints(ca=True, path_length=None))
        self.ca = Pair(folder, authority, self._key).certificate

    def issue(self, common_name: str, *alternatives: x509.GeneralName, bits: int = 2048) -> Pair:
        """Issues a pair for a device or an SAE."""
        key = rsa.generate_private_key(65_537, bits)
        leaf = self._signed(_named(common_name), key, alternatives, None)
        return Pair(self._folder, leaf, key)

    def _signed(
        self,
        name: x509.Name,
        key: rsa.RSAPrivateKey,
        alternatives: Sequence[x509.GeneralName],
        constraints: x509.BasicConstraints | None,
    ) -> x509.Certificate:
        now = datetime.now(UTC)
        builder = x509.CertificateBuilder(self._name, name, key.public_key(), x509.random_serial_number())
        builder = builder.not_valid_before(now - DAY).not_valid_after(now + 30 * DAY)
        if constraints is not None:
            builder = builder.add_extension(constraints, critical=True)
        if alternatives:
            builder = builder.add_extension(x509.SubjectAlternativeName(alternatives), critical=False)
        return builder.sign(self._key, hashes.SHA256())


def _named(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])
