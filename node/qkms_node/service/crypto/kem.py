"""Use cases of CryptoService for key encapsulation (ML-KEM of FIPS 203, and its hybrid with X25519)."""

from collections.abc import Callable, Iterable, Iterator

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
    ) -> tuple[Callable[[], tuple[bytes, bytes]], VersionRecord, Consistency]:
        """Returns a function that makes a shared secret and its ciphertext for the primary version."""
        selection, effective = self._admit(principal, "crypto.encapsulate", key_id, 0, wanted)
        used = self._versions.to_protect(selection, KEMS, "encapsulate")

        def encapsulate_one() -> tuple[bytes, bytes]:
            public_key = used.version.public_key
            ciphertext, secret = self._compute(principal, used, "encapsulate", used.scheme.encapsulate, public_key)
            return secret, ciphertext

        return encapsulate_one, used.version, effective

    def decapsulate(
        self, principal: str, key_id: str, number: int, ciphertexts: Iterable[bytes], wanted: Consistency | None
    ) -> tuple[Iterator[bytes], VersionRecord, Consistency]:
        """Returns the shared secret in each ciphertext for a version."""
        selection, effective = self._admit(principal, "crypto.decapsulate", key_id, number, wanted)
        used = self._versions.to_process(selection, KEMS, "decapsulate")

        def decapsulate_one(ciphertext: bytes) -> bytes:
            try:
                return self._compute(
                    principal, used, "decapsulate", used.scheme.decapsulate, used.material, ciphertext
                )
            except CiphertextMalformed as error:
                raise InvalidField("ciphertext", str(error), code="CIPHERTEXT_MALFORMED") from error
            except CiphertextRejected as error:
                raise InvalidField("ciphertext", str(error), code="CIPHERTEXT_REJECTED") from error

        return map(decapsulate_one, ciphertexts), used.version, effective
