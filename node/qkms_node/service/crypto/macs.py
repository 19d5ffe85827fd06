"""Use cases for MACs. Like signatures, they have no field for the key version.

In Vault's API every key computes HMACs, with a separate HMAC key (`read_hmac_key`). Whoever may derive that key
from a key for encryption may use it, so there `crypto.derive` suffices as well.
"""

from collections.abc import Iterable, Iterator
from hmac import compare_digest

from qkms_node.errors import InvalidField, QkmsError
from qkms_node.keys.algorithms import MACS, SYMMETRIC, WITH_HMAC_KEY
from qkms_node.keys.errors import InputRefused
from qkms_node.keys.origin import unwrap_hmac_key
from qkms_node.keys.schemes.data import HMAC_CONTEXT
from qkms_node.keys.schemes.mac import compute_hmac
from qkms_node.keys.schemes.scheme import MacScheme, Scheme
from qkms_node.keys.schemes.transit_signatures import DEFAULT_HASH
from qkms_node.ledger.keys.records import VersionRecord
from qkms_node.service.crypto.admission import KeyUseCases, peek
from qkms_node.service.crypto.encryption import require_context
from qkms_node.service.crypto.formats import has_vault_format
from qkms_node.service.keys.versions import Selection, Usable
from qkms_node.service.ledger.freshness import Consistency

MAX_SEARCHED = 100
"""The maximum number of versions in one call of `mac_all`."""
_REINDEX = "index the data again with the primary version, and raise the key's min_encrypt_version"


class Macs(KeyUseCases):
    """Computes and verifies MACs. `hash_name`: one of HASHES; empty: that of the key. Methods raise QkmsError."""

    def mac(
        self, principal: str, key_id: str, number: int, messages: Iterable[bytes], wanted: Consistency | None
    ) -> tuple[Iterator[bytes], VersionRecord, Consistency]:
        """Computes MACs with version `number`; 0: the primary one."""
        _, messages = peek(messages)
        selection, effective = self._admit(principal, "crypto.mac", key_id, number, wanted)
        used = self._versions.to_sign(selection, MACS, "mac")
        return (_compute_mac(used, data, "") for data in messages), used.version, effective

    def mac_all(
        self, principal: str, key_id: str, messages: Iterable[bytes], wanted: Consistency | None
    ) -> tuple[Iterator[tuple[bytes, ...]], list[VersionRecord], Consistency]:
        """Computes the MACs that an index may hold for each message, and returns their versions, newest first.

        Fails if one of the versions cannot be used: without its MAC, a search would silently miss rows. The
        primary version must be able to protect, because writers store its MAC.
        """
        _, messages = peek(messages)
        selection, effective = self._admit(principal, "crypto.mac", key_id, 0, wanted)
        try:
            searched = self._load_searched(principal, selection, wanted)
        except QkmsError as error:
            if error.code.startswith("VERSION_"):
                self._versions.stopped_searches.note(key_id)
            raise
        macs = (tuple([_compute_mac(used, data, "") for used in searched]) for data in messages)
        return macs, [used.version for used in searched], effective

    def _load_searched(
        self, principal: str, selection: Selection, wanted: Consistency | None
    ) -> list[Usable[MacScheme]]:
        key_id = selection.key_id
        primary = self._versions.to_protect(selection, MACS, "mac")
        if not primary.key.allow_older_versions:
            advice = f"set it with `qkms keys update {key_id} --allow-older-versions`"
            raise InvalidField("all_versions", f"needs allow_older_versions on keys/{key_id}; {advice}")
        older = self._versions.list_searched(primary.key, MAX_SEARCHED)
        if len(older) == MAX_SEARCHED:
            raise InvalidField(
                "all_versions", f"is limited to {MAX_SEARCHED} versions, and keys/{key_id} has more; {_REINDEX}"
            )
        searched = [primary]  # the cache of versions is larger than MAX_SEARCHED, so it wipes none of these
        for number in reversed(older):
            selection = self._versions.select(key_id, number)
            if selection.grade != primary.version.grade:  # rules may depend on it
                self._admit(principal, "crypto.mac", key_id, number, wanted)
            try:
                searched.append(self._versions.to_search(selection))
            except QkmsError as error:
                if error.code.startswith("VERSION_"):
                    error.message += f"; to search without it, {_REINDEX}"
                raise
        return searched

    def verify(
        self,
        principal: str,
        key_id: str,
        number: int,
        pairs: Iterable[tuple[bytes, bytes]],
        wanted: Consistency | None,
    ) -> tuple[Iterator[bool], VersionRecord, Consistency]:
        """Verifies pairs of a message and its MAC by a version."""
        _, pairs = peek(pairs)
        selection, effective = self._admit(principal, "crypto.verify_mac", key_id, number, wanted)
        used = self._versions.to_process(selection, MACS, "verify mac")
        return (_verify_mac(used, data, mac, "") for data, mac in pairs), used.version, effective

    def mac_transit(
        self, principal: str, key_id: str, number: int, messages: Iterable[bytes], hash_name: str, former_hash: str
    ) -> Iterator[tuple[bytes, int]]:
        """Yields the HMAC of each message, with the number of the version. Works with any key, as in Vault.

        `former_hash` is a hash that the request names in a way that Vault ignores. Keys without Vault's defaults
        have always used that hash, so for them it replaces `hash_name`.
        """
        selection = self._admit_transit(principal, "crypto.mac", key_id, number)
        used = self._versions.to_protect_with(selection, WITH_HMAC_KEY, "mac")
        transit = used.key.transit
        if used.key.algorithm in SYMMETRIC and not (transit and transit.derived):  # Vault's HMACs take no context
            require_context(used, HMAC_CONTEXT)
        for data in messages:
            yield (
                _compute_mac(used, data, hash_name if transit else former_hash or hash_name),
                used.version.version,
            )

    def verify_transit(
        self, principal: str, key_id: str, number: int, pairs: Iterable[tuple[bytes, bytes]], hash_name: str
    ) -> Iterator[bool]:
        """Verifies pairs of a message and its HMAC by a version of any key."""
        selection = self._admit_transit(principal, "crypto.verify_mac", key_id, number)
        used = self._versions.to_process(selection, WITH_HMAC_KEY, "verify mac")
        return (_verify_mac(used, data, mac, hash_name) for data, mac in pairs)

    def _admit_transit(self, principal: str, action: str, key_id: str, number: int) -> Selection:
        selection = self._versions.select(key_id, number)
        if selection.key is not None and selection.key.algorithm not in SYMMETRIC:
            return self._admit(principal, action, key_id, number, None)[0]
        # Nothing can be derived from a version in Vault's format.
        implied_by = "" if selection.version and has_vault_format(selection.version) else "crypto.derive"
        return self._admit(principal, action, key_id, number, None, HMAC_CONTEXT, implied_by)[0]


def read_hmac_key(used: Usable[Scheme]) -> bytes:
    """The key of a version's HMACs: an HMAC key itself, the one that came from Vault, or a derived one. Secret."""
    if isinstance(used.scheme, MacScheme):
        return bytes(used.material.reveal())
    origin = used.version.origin
    return (
        unwrap_hmac_key(used.material, origin.hmac_key) if origin and origin.hmac_key else used.derived.hmac_key()
    )


def _compute_mac(used: Usable[Scheme], data: bytes, hash_name: str) -> bytes:
    if not isinstance(used.scheme, MacScheme):
        return compute_hmac(read_hmac_key(used), data, hash_name or DEFAULT_HASH)
    try:
        return used.scheme.mac(used.material, data, hash_name)
    except InputRefused as error:
        raise InvalidField(error.field, error.problem) from error


def _verify_mac(used: Usable[Scheme], data: bytes, mac: bytes, hash_name: str) -> bool:
    if isinstance(used.scheme, MacScheme):
        return used.scheme.verify(used.material, data, mac, hash_name)
    return compare_digest(_compute_mac(used, data, hash_name), mac)
