"""The forms of import and export that Vault's transit API has: backups in clear, and RSA wrapping."""

from dataclasses import dataclass

from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_pem_public_key
from msgspec.structs import replace

from qkms.crypto import der
from qkms.crypto.unreadable import UNREADABLE
from qkms.crypto.wrapping import OAEP_HASHES, Method, WrappingRejected, load_rsa_public
from qkms.errors import InvalidInput
from qkms.key_ids import join_key_id, split_key_id
from qkms.v1 import key_pb2 as pb
from qkms.vault_backup import ALGORITHMS_OF_VAULT, decode_backup, encode_backup, explain_incompatibility
from qkms_node.api.call import new_id
from qkms_node.api.caller import Caller
from qkms_node.api.convert import bundles, fields
from qkms_node.api.handlers.transit_keys import HMAC_KEY_SIZES, NewKey
from qkms_node.api.handlers.whole_keys import build_bundled_key, build_imported_key
from qkms_node.api.operations import Handlers, read, write
from qkms_node.config.sections import LimitsSection
from qkms_node.errors import InvalidField
from qkms_node.keys.algorithms import MACS, RSA_GENERAL, WITH_PUBLIC_KEY
from qkms_node.keys.origin import Format
from qkms_node.ledger.commands import CreateKey, WhenPresent
from qkms_node.service.keys.key_exports import PUBLIC_ONLY, KeyExports
from qkms_node.service.keys.key_imports import ForeignVersion, KeyImports
from qkms_node.service.keys.wrapping_keys import KEY_IDS, WrappingKeys
from qkms_node.service.ledger.proposer import make_request
from qkms_node.service.work.queue import WorkQueue

HASH_NAMES = tuple(OAEP_HASHES)
_METHOD = Method.RSA_OAEP_SHA256_AES_KWP
_BACKUP_BYTES_PER_MS = 20_000
_VERSIONS_PER_MS = 50
_RESPONSE_BYTES = 3 << 20
"""A backup with the maximum number of versions."""


@dataclass(frozen=True, repr=False)
class RestoreRequest:
    """A request to restore a key from its backup. If `name` is empty, the key keeps the name in the backup."""

    mount: str
    name: str
    backup: str
    force: bool


@dataclass(frozen=True)
class Wrapped:
    """Material for the key `key_id`, wrapped to the cluster's RSA key. `hash_name`: one of HASH_NAMES."""

    key_id: str
    ciphertext: bytes
    hash_name: str


@dataclass(frozen=True)
class ImportRequest:
    """A request to import a key. `material` is either wrapped, or an RSA public key in PEM."""

    key: NewKey
    material: Wrapped | str


@dataclass(frozen=True)
class WrappedExportRequest:
    """A request to export versions of the key `name`, wrapped under the key `destination`.

    A `version` of 0 stands for the primary version, and None for all versions.
    """

    name: str
    version: int | None
    destination: str
    hash_name: str


class TransitTransferHandlers(Handlers):
    """Moves keys in and out."""

    def __init__(
        self,
        imports: KeyImports,
        exports: KeyExports,
        wrapping_keys: WrappingKeys,
        work: WorkQueue,
        limits: LimitsSection,
    ) -> None:
        self._imports = imports
        self._exports = exports
        self._wrapping_keys = wrapping_keys
        self._work = work
        self._limits = limits

    @read("keys.export", name="KeyService/ExportVersion", cost=lambda _: _RESPONSE_BYTES)
    async def back_up(self, caller: Caller, request: pb.GetKeyRequest) -> tuple[str, list[str]]:
        """Returns the backup, and warnings."""
        key_id = fields.key_name("name", request.name)
        backup = await self._exports.back_up(caller.principal, key_id)
        bundle = bundles.build_bundle(backup, split_key_id(key_id)[1])
        warnings = []
        if backup.omitted:
            listed = ", ".join(map(str, backup.omitted[:20]))
            warnings.append(f"the backup lacks the disabled and compromised versions: {listed}")
        if why := explain_incompatibility(bundle):
            warnings.append(f"Vault cannot restore this backup: {why}")
        cost_ms = len(bundle.versions) / _VERSIONS_PER_MS
        return await self._work.run(caller.principal, cost_ms, encode_backup, bundle), warnings

    @write("keys.import", name="KeyService/ImportKey")
    async def restore(self, caller: Caller, request: RestoreRequest) -> list[str]:
        """Returns warnings."""
        self._imports.authorize_any(caller.principal)
        cost_ms = len(request.backup) / _BACKUP_BYTES_PER_MS
        try:
            bundle = await self._work.run(caller.principal, cost_ms, decode_backup, request.backup)
        except InvalidInput as error:
            raise InvalidField("backup", str(error)) from None
        name = request.name or bundle.key_id
        if ":" in name:
            raise InvalidField("name", "has a colon; the name of a key has letters, digits and . _ -")
        warnings = []
        is_from_vault = all(each.format == pb.VERSION_FORMAT_VAULT for each in bundle.versions)
        if is_from_vault and (seconds := bundle.rotation_period.ToSeconds()):
            bundle.ClearField("rotation_period")  # Vault may still rotate, and would use the same version numbers
            warnings.append(
                f"the key does not rotate; once nothing uses Vault's key, set auto_rotate_period={seconds}"
            )
        await self._imports.import_key(
            build_bundled_key(caller, bundle, join_key_id(request.mount, name), new_id(), self._limits),
            bundles.read_versions(bundle),
            when_present=WhenPresent.REPLACE if request.force else WhenPresent.REFUSE,
            min_decrypt=bundle.min_decrypt_version,
            min_encrypt=bundle.min_encrypt_version,
            grace_ms=self._limits.default_destroy_grace_ms,
        )
        return warnings

    @read("keys.import", name="KeyService/GetWrappingKey")
    async def get_wrapping_key(self, caller: Caller, request: None) -> str:
        """Returns the public key in PEM."""
        public = load_rsa_public(await self._wrapping_keys.get_public(caller.principal, "", _METHOD))
        return public.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()

    @write("keys.import", name="KeyService/ImportKey")
    async def import_key(self, caller: Caller, request: ImportRequest) -> None:
        creation = build_imported_key(caller, request.key, self._limits)
        if isinstance(request.material, str):
            public = _read_public_key(request.material, creation.algorithm)
            await self._imports.import_key(replace(creation, algorithm=PUBLIC_ONLY), [ForeignVersion(public, 1)])
            return
        # As in Vault, so that it decrypts what the same key has encrypted there.
        version = await self._unwrap(caller, creation.algorithm, request.material, 1)
        if creation.algorithm in MACS:
            creation = replace(creation, transit=replace(request.key.transit, key_size=len(version.material)))
        await self._imports.import_key(creation, [version], wrapping_key_id=KEY_IDS[_METHOD])

    @write("keys.import", name="KeyService/ImportVersion")
    async def import_version(self, caller: Caller, request: Wrapped) -> None:
        key = await self._imports.find_imported(caller.principal, fields.key_id("name", request.key_id))
        if key.algorithm == PUBLIC_ONLY:
            raise InvalidField("name", "has only a public key; import the private key under another name")
        identity = make_request(new_id(), caller.principal, "transit/import_version", request.ciphertext)
        await self._imports.import_key(
            CreateKey(identity, key.key_id, key.algorithm, 0, 0, {}, None, transit=key.transit),
            [await self._unwrap(caller, key.algorithm, request)],
            when_present=WhenPresent.APPEND,
            wrapping_key_id=KEY_IDS[_METHOD],
        )

    @read(
        "keys.export", name="KeyService/ExportVersion", cost=lambda asked: 0 if asked.version else _RESPONSE_BYTES
    )
    async def export_wrapped(self, caller: Caller, request: WrappedExportRequest) -> tuple[str, dict[int, bytes]]:
        """Returns the key's algorithm, and its wrapped versions by number."""
        key, wrapped = await self._exports.wrap_to_key(
            caller.principal,
            fields.key_name("source", request.name),
            request.version,
            fields.key_name("destination", request.destination),
            OAEP_HASHES[request.hash_name],
        )
        return key.algorithm, wrapped

    async def _unwrap(self, caller: Caller, algorithm: str, wrapped: Wrapped, number: int = 0) -> ForeignVersion:
        """Unwraps and checks imported material.

        If Vault has the algorithm, the version gets Vault's ciphertext format, so that both systems can use the
        key.
        """
        try:
            material = await self._wrapping_keys.unwrap(
                caller.principal, wrapped.key_id, _METHOD, wrapped.ciphertext, OAEP_HASHES[wrapped.hash_name]
            )
        except WrappingRejected as error:
            raise InvalidField("ciphertext", f"{error}; check hash_function too", code=error.code) from None
        if algorithm in MACS and len(material) not in HMAC_KEY_SIZES:
            raise InvalidField("ciphertext", f"has an invalid key size of {len(material)} bytes for type hmac")
        if algorithm in WITH_PUBLIC_KEY and not _is_sequence(material):
            raise InvalidField("ciphertext", "does not hold a private key as PKCS #8 in DER")
        is_of_vault = pb.KeyAlgorithm.Value(algorithm) in ALGORITHMS_OF_VAULT
        return ForeignVersion(material, number, Format.VAULT if is_of_vault else None)


def _read_public_key(pem: str, algorithm: str) -> bytes:
    if algorithm not in RSA_GENERAL:
        raise InvalidField("public_key", "is supported only for RSA keys, as destinations of byok-export")
    try:
        key = load_pem_public_key(pem.encode())
    except UNREADABLE:
        raise InvalidField("public_key", "is not a public key in PEM") from None
    if not isinstance(key, RSAPublicKey) or algorithm != f"RSA_{key.key_size}":
        raise InvalidField("public_key", f"is not a key of the given type, {algorithm}")
    return key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)


def _is_sequence(material: bytes) -> bool:
    try:
        der.whole(material, der.SEQUENCE)
    except InvalidInput:
        return False
    return True
