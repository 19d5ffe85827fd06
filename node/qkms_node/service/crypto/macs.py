"""Use cases for MACs. Like signatures, they have no field for the key version.

A caller that names a hash, as Vault's API does, may also use a key for encryption: the HMAC key is then derived
from it. Whoever may derive that key may use it, so `crypto.derive` suffices as well.
"""

import hmac

from qkms_node.errors import InvalidField
from qkms_node.keys.algorithms import MACS, SYMMETRIC
from qkms_node.keys.data import HMAC_CONTEXT
from qkms_node.keys.errors import InputRefused
from qkms_node.keys.scheme import MacScheme
from qkms_node.ledger.keys.records import VersionRecord, VersionState
from qkms_node.service.crypto.admission import KeyUseCases
from qkms_node.service.crypto.encryption import require_context
from qkms_node.service.keys.versions import Selection, Usable
from qkms_node.service.ledger.freshness import Consistency

HASHES = {
    "sha2-224": "sha224",
    "sha2-256": "sha256",
    "sha2-384": "sha384",
    "sha2-512": "sha512",
    "sha3-224": "sha3_224",
    "sha3-256": "sha3_256",
    "sha3-384": "sha3_384",
    "sha3-512": "sha3_512",
}
"""The hashes that callers can name, as Vault spells them, with their names in hashlib."""
_HASH_OF = {"HMAC_SHA256": "sha2-256", "HMAC_SHA512": "sha2-512"}


class Macs(KeyUseCases):
    """Computes and verifies MACs. `hash_name`: one of HASHES; empty: that of the key."""

    def mac(
        self,
        principal: str,
        key_id: str,
        number: int,
        data: bytes,
        wanted: Consistency | None,
        hash_name: str = "",
    ) -> tuple[bytes, VersionRecord, Consistency]:
        """Computes a MAC with the primary version, which must be `number` unless that is 0. Raises QkmsError.

        A derived HMAC key may also be that of a superseded version.
        """
        selection, effective, derives = self._admit_mac(principal, "crypto.mac", key_id, number, wanted, hash_name)
        if derives:
            usable = self._versions.to_process if self._is_superseded(selection) else self._versions.to_protect
            source = usable(selection, SYMMETRIC, "mac")
            require_context(source, HMAC_CONTEXT)
            return hmac.digest(source.derived.hmac_key(), data, HASHES[hash_name]), source.version, effective
        used = _with_hash(self._versions.to_protect(selection, MACS, "mac"), hash_name)
        try:
            return used.scheme.mac(used.material, data), used.version, effective
        except InputRefused as error:
            raise InvalidField(error.field, error.problem) from error

    def verify(
        self,
        principal: str,
        key_id: str,
        number: int,
        data: bytes,
        mac: bytes,
        wanted: Consistency | None,
        hash_name: str = "",
    ) -> tuple[bool, VersionRecord, Consistency]:
        """Verifies a MAC by a version. Raises QkmsError."""
        selection, effective, derives = self._admit_mac(
            principal, "crypto.verify_mac", key_id, number, wanted, hash_name
        )
        if derives:
            source = self._versions.to_process(selection, SYMMETRIC, "verify mac")
            expected = hmac.digest(source.derived.hmac_key(), data, HASHES[hash_name])
            return hmac.compare_digest(expected, mac), source.version, effective
        used = _with_hash(self._versions.to_process(selection, MACS, "verify mac"), hash_name)
        return used.scheme.verify(used.material, data, mac), used.version, effective

    def _admit_mac(
        self, principal: str, action: str, key_id: str, number: int, wanted: Consistency | None, hash_name: str
    ) -> tuple[Selection, Consistency, bool]:
        """Like `_admit`; also returns whether the HMAC key is derived."""
        key = self._versions.select(key_id, number).key if hash_name else None
        if not hash_name or (key is not None and key.algorithm not in SYMMETRIC):
            return *self._admit(principal, action, key_id, number, wanted), False
        return *self._admit(
            principal, action, key_id, number, wanted, HMAC_CONTEXT, implied_by="crypto.derive"
        ), True

    @staticmethod
    def _is_superseded(selection: Selection) -> bool:
        """Whether a later version is the only reason why this one would not protect."""
        key, version = selection.key, selection.version
        return (
            key is not None
            and version is not None
            and version.state is VersionState.DEACTIVATED
            and key.min_encrypt <= version.version < key.primary
        )


def _with_hash(used: Usable[MacScheme], hash_name: str) -> Usable[MacScheme]:
    if hash_name and hash_name != (own := _HASH_OF[used.key.algorithm]):
        raise InvalidField("algorithm", f"is {hash_name}, but {used.key.key_id} is a key for {own}")
    return used
