"""Use cases that export several versions of a key at once: Vault's backup, and its wrapped export."""

import asyncio
import time
from collections.abc import AsyncIterator, Iterable
from dataclasses import dataclass

from cryptography.hazmat.primitives.hashes import HashAlgorithm

from qkms.crypto.clouds import MIN_RSA_BITS
from qkms.crypto.wrapping import WrappingRejected, load_rsa_public, wrap_rsa_aes
from qkms_node.access.guard import Guard
from qkms_node.audit.trail import note_versions
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.keys.algorithms import MACS, PUBLIC_KEY_ENCRYPTION
from qkms_node.keys.hierarchy.importing import encode_material
from qkms_node.keys.origin import Format, Origin, unwrap_hmac_key
from qkms_node.keys.schemes.data import ContextKeys
from qkms_node.keys.secret import VersionSecret
from qkms_node.ledger.commands import ImportedVersion
from qkms_node.ledger.keys.conditions import require_enabled
from qkms_node.ledger.keys.numbers import iterate_numbers
from qkms_node.ledger.keys.records import KeyRecord, VersionRecord, VersionState
from qkms_node.ledger.keys.transitions import DECRYPTS
from qkms_node.ledger.keys.usage import Use, require_undestroyed, version_for
from qkms_node.service.access.authorization import admit
from qkms_node.service.keys.import_export import WRAP_MS, require_exportable
from qkms_node.service.keys.key_imports import PER_TURN, ForeignVersion, check_count, check_entry_size, check_size
from qkms_node.service.keys.key_material import Materials
from qkms_node.service.keys.restrictions import find_restrictions, require_permitted
from qkms_node.service.ledger.freshness import LINEARIZABLE, Freshness
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.work.queue import WorkQueue

PUBLIC_ONLY = "SECRET_DATA"
"""The algorithm under which Vault's `import` keeps an RSA public key, as a destination of wrapped exports."""


@dataclass(frozen=True)
class KeyBackup:
    """`omitted`: versions that still have material, but whose state forbids their use."""

    key: KeyRecord
    versions: list[ForeignVersion]
    omitted: list[int]


class KeyExports:
    """Methods need `keys.export` and an exportable key, and raise QkmsError."""

    def __init__(
        self, guard: Guard, store: LedgerStore, freshness: Freshness, materials: Materials, work: WorkQueue
    ) -> None:
        self._guard = guard
        self._store = store
        self._freshness = freshness
        self._materials = materials
        self._work = work

    async def back_up(self, principal: str, key_id: str) -> KeyBackup:
        """Returns a key in clear. As in Vault, that includes the versions below its minimum."""
        key = await self._admit(principal, key_id)
        if not (key.transit and key.transit.allow_plaintext_backup):
            raise QkmsError(
                "NOT_EXPORTABLE",
                f"plaintext backup is disallowed on the policy of keys/{key_id}; set allow_plaintext_backup",
                name=f"keys/{key_id}",
            )
        with self._store.view() as state:
            primary = version_for(state, key_id, None, Use.PROTECT)[1]  # a restore makes the last version active
            records = [state.versions[key_id, number] for number in iterate_numbers(state, key_id)]
            chains = {each.version: state.chains.get((key_id, each.version), "") for each in records}
        usable = [each for each in records if each.state in DECRYPTS]
        if usable[-1].version > primary.version:
            raise QkmsError(
                "VERSION_CONFLICT",
                f"keys/{key_id} has the recovered version {usable[-1].version} above its primary one, and a "
                "restore would make that primary; rotate the key first",
            )
        # A backup that cannot be restored is worse than none.
        check_count(len(usable))
        check_entry_size([_predict_import(key, each, chains[each.version]) for each in usable])
        versions = [
            _describe(key, record, material, chains[record.version])
            async for record, material in self._open_each(principal, key, usable)
        ]
        check_size(versions)
        withheld = (VersionState.SUSPENDED, VersionState.COMPROMISED)
        return KeyBackup(key, versions, [each.version for each in records if each.state in withheld])

    async def wrap_to_key(
        self, principal: str, key_id: str, number: int | None, destination: str, digest: HashAlgorithm
    ) -> tuple[KeyRecord, dict[int, bytes]]:
        """Wraps versions to the RSA key `destination`. `number` 0: the primary one; None: all usable ones."""
        key = await self._admit(principal, key_id)
        self._guard.require(principal, "crypto.public_key", destination)
        with self._store.view() as state:
            if number is None:
                numbers = iterate_numbers(state, key_id, max(0, key.min_decrypt - 1))
                records = [each for n in numbers if (each := state.versions[key_id, n]).state in DECRYPTS]
            else:
                _note_asked(key_id, filter(None, [state.versions.get((key_id, number or key.primary))]))
                records = [version_for(state, key_id, number or None, Use.EXPORT)[1]]
        wrapped = {}
        try:
            public = load_rsa_public(self._read_public_key(destination), MIN_RSA_BITS)
            async for record, material in self._open_each(principal, key, records):
                encoded = encode_material(key.algorithm, material)
                wrapped[record.version] = await self._work.run(
                    principal, WRAP_MS, wrap_rsa_aes, public, encoded, digest
                )
        except WrappingRejected as error:
            raise InvalidField("destination", str(error), code=error.code) from None
        return key, wrapped

    async def _admit(self, principal: str, key_id: str) -> KeyRecord:
        await admit(self._guard, self._freshness, LINEARIZABLE, principal, "keys.export", key_id)
        with self._store.view() as state:
            key = state.key(key_id)
            require_enabled(key)
            require_undestroyed(state, key)
        require_exportable(key)
        return key

    def _read_public_key(self, key_id: str) -> bytes:
        with self._store.view() as state:
            key, version = version_for(state, key_id, None, Use.PROTECT)
            root = state.roots[version.epoch]
            restrictions = find_restrictions(state, key, version.version)
        if restrictions is not None:
            require_permitted(key, restrictions, "wrap", time.time(), protects=True)
        is_public_only = key.algorithm == PUBLIC_ONLY and key.transit and key.transit.imported
        if not is_public_only and key.algorithm not in PUBLIC_KEY_ENCRYPTION:
            raise InvalidField("destination", f"has algorithm {key.algorithm}; name an RSA key for encryption")
        _note_asked(key_id, [version])
        with self._materials.open(key, version, root) as material:
            return encode_material(PUBLIC_ONLY, material) if is_public_only else version.public_key

    async def _open_each(
        self, principal: str, key: KeyRecord, records: list[VersionRecord]
    ) -> AsyncIterator[tuple[VersionRecord, VersionSecret]]:
        """Yields each version with its unwrapped material.

        After the last one, it raises QkmsError if the key has changed or the permission was withdrawn meanwhile.
        """
        _note_asked(key.key_id, records)
        for count, record in enumerate(records, start=1):
            self._guard.still(principal, "keys.export", key.key_id, (), int(record.grade))
            with self._store.view() as state:
                root = state.roots[record.epoch]
            with self._materials.open(key, record, root) as material:
                yield record, material
            if count % PER_TURN == 0:
                await asyncio.sleep(0)
        self._guard.still(principal, "keys.export", key.key_id)
        with self._store.view() as state:
            if state.key(key.key_id).revision != key.revision:
                raise QkmsError("NOT_COMMITTED", f"keys/{key.key_id} changed meanwhile; retry", retry_after_s=0.2)


def _note_asked(key_id: str, records: Iterable[VersionRecord]) -> None:
    note_versions(tuple(f"keys/{key_id}/versions/{each.version}" for each in records))


def _predict_import(key: KeyRecord, record: VersionRecord, chain: str) -> ImportedVersion:
    """Returns a stand-in that is as large as this version will be when it is restored under another key name."""
    # A native version with a public key travels in Vault's format, which has a separate HMAC key.
    origin = record.origin or Origin(Format.NATIVE, key.key_id, bytes(48 if record.public_key else 0))
    return ImportedVersion(
        record.version, record.wrapped, record.check_value, record.public_key, record.create_ms, origin, chain
    )


def _describe(key: KeyRecord, record: VersionRecord, material: VersionSecret, chain: str) -> ForeignVersion:
    origin = record.origin or Origin(Format.NATIVE)
    bound_key_id = origin.key_id or key.key_id
    if origin.hmac_key:
        hmac_key = unwrap_hmac_key(material, origin.hmac_key)
    else:
        derived = ContextKeys(material, key.algorithm, bound_key_id, record.version)
        hmac_key = b"" if key.algorithm in MACS else derived.hmac_key()
    encoded = encode_material(key.algorithm, material)
    return ForeignVersion(encoded, record.version, origin.format, hmac_key, bound_key_id, record.create_ms, chain)
