"""Use cases for signatures and public keys.

Signatures use their standard encodings, so that other libraries can read them. These have no field for the key
version. Signing therefore returns the version that it used, and callers pass it to verify.
"""

from qkms_node.errors import InvalidField
from qkms_node.keys.algorithms import SIGNATURES, WITH_PUBLIC_KEY
from qkms_node.keys.errors import InputRefused
from qkms_node.keys.scheme import SignatureOptions, SignatureScheme
from qkms_node.ledger.keys.records import VersionRecord
from qkms_node.service.crypto.admission import KeyUseCases
from qkms_node.service.keys.versions import Usable
from qkms_node.service.ledger.freshness import Consistency


class Signing(KeyUseCases):
    """Signs, verifies signatures, and returns public keys.

    `hash_name`: the hash that the caller expects the key to use, as Vault names it; empty: any.
    """

    def sign(
        self,
        principal: str,
        key_id: str,
        number: int,
        message: bytes,
        manner: SignatureOptions,
        wanted: Consistency | None,
        hash_name: str = "",
    ) -> tuple[bytes, VersionRecord, Consistency]:
        """Signs with the primary version, which must be `number` unless that is 0. Raises QkmsError."""
        selection, effective = self._admit(principal, "crypto.sign", key_id, number, wanted)
        used = self._versions.to_protect(selection, SIGNATURES, "sign")
        _check(used, message, manner, hash_name)
        signature = self._compute(principal, used, "sign", used.scheme.sign, used.material, message, manner)
        return signature, used.version, effective

    def verify(
        self,
        principal: str,
        key_id: str,
        number: int,
        message: bytes,
        signature: bytes,
        manner: SignatureOptions,
        wanted: Consistency | None,
        hash_name: str = "",
    ) -> tuple[bool, VersionRecord, Consistency]:
        """Verifies a signature by a version. Raises QkmsError."""
        selection, effective = self._admit(principal, "crypto.verify", key_id, number, wanted)
        used = self._versions.to_process(selection, SIGNATURES, "verify")
        _check(used, message, manner, hash_name)
        public_key = used.version.public_key
        valid = self._compute(
            principal, used, "verify", used.scheme.verify, public_key, message, signature, manner
        )
        return valid, used.version, effective

    def public_key(
        self, principal: str, key_id: str, number: int, wanted: Consistency | None
    ) -> tuple[str, VersionRecord, Consistency]:
        """Returns the algorithm, and the version with its public key; `number` 0: primary. Raises QkmsError."""
        _, effective = self._admit(principal, "crypto.public_key", key_id, number, wanted)
        selection = self._versions.select(key_id, number or self._versions.primary_number(key_id))
        # Unwrapping checks the public key, so that one replaced in this node's ledger is not returned.
        used = self._versions.to_process(selection, WITH_PUBLIC_KEY, "get public key")
        return used.key.algorithm, used.version, effective


def _check(used: Usable[SignatureScheme], message: bytes, manner: SignatureOptions, hash_name: str) -> None:
    if hash_name and used.key.algorithm != "ED25519":  # for which Vault ignores the hash
        own = "sha2-384" if used.key.algorithm.endswith("_SHA384") else "sha2-256"
        if hash_name != own:
            raise InvalidField("hash_algorithm", f"is {hash_name}, but {used.key.key_id} is a key for {own}")
    try:
        used.scheme.check(message, manner)
    except InputRefused as error:
        raise InvalidField(error.field, error.problem) from error
