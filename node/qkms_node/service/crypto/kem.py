"""Use cases of CryptoService for key encapsulation (ML-KEM of FIPS 203, and its hybrid with X25519)."""

from qkms.errors import CiphertextMalformed, CiphertextRejected
from qkms_node.errors import InvalidField
from qkms_node.keys.algorithms import KEMS
from qkms_node.ledger.keys.records import VersionRecord
from qkms_node.service.crypto.admission import KeyUseCases
from qkms_node.service.ledger.freshness import Consistency


class Encapsulation(KeyUseCases):
    """Encapsulates and decapsulates shared secrets."""

    def encapsulate(
        self, principal: str, key_id: str, wanted: Consistency | None
    ) -> tuple[bytes, bytes, VersionRecord, Consistency]:
        """Returns a ciphertext for the primary version and the shared secret in it. Raises QkmsError."""
        selection, effective = self._admit(principal, "crypto.encapsulate", key_id, 0, wanted)
        used = self._versions.to_protect(selection, KEMS, "encapsulate")
        public_key = used.version.public_key
        ciphertext, secret = self._compute(principal, used, "encapsulate", used.scheme.encapsulate, public_key)
        return ciphertext, secret, used.version, effective

    def decapsulate(
        self, principal: str, key_id: str, number: int, ciphertext: bytes, wanted: Consistency | None
    ) -> tuple[bytes, VersionRecord, Consistency]:
        """Returns the shared secret in a ciphertext for a version. Raises QkmsError."""
        selection, effective = self._admit(principal, "crypto.decapsulate", key_id, number, wanted)
        used = self._versions.to_process(selection, KEMS, "decapsulate")
        try:
            secret = self._compute(
                principal, used, "decapsulate", used.scheme.decapsulate, used.material, ciphertext
            )
        except CiphertextMalformed as error:
            raise InvalidField("ciphertext", str(error), code="CIPHERTEXT_MALFORMED") from error
        except CiphertextRejected as error:
            raise InvalidField("ciphertext", str(error), code="CIPHERTEXT_REJECTED") from error
        return secret, used.version, effective
