"""Use cases for importing and exporting key material: always wrapped, never in clear outside this process."""

import secrets
import uuid
from dataclasses import dataclass

from qkms.crypto import clouds
from qkms.crypto.wrapping import RSA_BITS, Method, WrappingPrivateKey, WrappingRejected, load_rsa_public, wrap
from qkms.errors import InvalidInput
from qkms_node.access.guard import Guard
from qkms_node.audit.trail import note_versions
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.keys.algorithms import ALGORITHMS, WITH_PUBLIC_KEY
from qkms_node.keys.errors import MaterialRejected
from qkms_node.keys.hierarchy.import_ids import find_import_algorithm, mark_import_id
from qkms_node.keys.hierarchy.importing import (
    ImportBinding,
    decode_material,
    encode_material,
    unwrap_import_key,
    wrap_import_key,
)
from qkms_node.keys.secret import VersionSecret
from qkms_node.ledger.commands import ImportVersion, NewVersion, OpenImport, Outcome, Request
from qkms_node.ledger.keys.records import KeyRecord, VersionRecord, WrappingRecord
from qkms_node.ledger.keys.usage import Use, version_for
from qkms_node.service.access.authorization import EXACT, authorize_twice
from qkms_node.service.keys.key_material import Materials
from qkms_node.service.keys.versions import Versions
from qkms_node.service.keys.voters import Voters
from qkms_node.service.ledger.freshness import Consistency
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.root_store.roots import RootStore
from qkms_node.service.work.queue import WorkQueue

IMPORT_TTL_MS = 3_600_000
WRAP_MS = 1.0
UNWRAP_MS = 6.0

_NO_VERSION = NewVersion(0, 0, b"", b"")


@dataclass(frozen=True)
class Recipient:
    """The party for whom an export is wrapped.

    Attributes:
        method: The wrapping method. If `cloud` is set, it is only a preference, and may be None.
        import_name: The name of the only import that can unwrap the export. If it is empty, no import can, unless
            the method is RSA.
    """

    public: bytes
    method: Method | None
    cloud: clouds.Cloud | None = None
    import_name: str = ""


class ImportExport:
    """Imports and exports versions."""

    def __init__(
        self,
        guard: Guard,
        voters: Voters,
        store: LedgerStore,
        roots: RootStore,
        versions: Versions,
        materials: Materials,
        work: WorkQueue,
    ) -> None:
        self._guard = guard
        self._voters = voters
        self._store = store
        self._roots = roots
        self._versions = versions
        self._materials = materials
        self._work = work

    async def open_import(self, request: Request, key_id: str, method: Method) -> Outcome:
        """Creates a one-time wrapping key, stored in the ledger under the key encryption key. Raises QkmsError."""
        self._guard.require(request.principal, "keys.import", key_id)
        private = await self._work.run(
            request.principal, _generation_ms(method), WrappingPrivateKey.generate, method
        )

        async def propose() -> OpenImport:
            import_id = str(uuid.uuid4())
            with self._store.view() as state:
                root = state.active_root()
                if (key := state.keys.get(key_id)) is not None:
                    import_id = mark_import_id(import_id, key.algorithm)
            bound = ImportBinding(key_id, import_id, method, root.epoch)
            sealed = wrap_import_key(self._roots.kek(root), private, bound)
            return OpenImport(
                request, key_id, bound.import_id, method, private.public, root.epoch, sealed, IMPORT_TTL_MS
            )

        return await self._materials.submit(propose, request)

    async def import_version(self, request: Request, key_id: str, import_id: str, wrapped: bytes) -> Outcome:
        """Stages material wrapped with the key of `import_id`. Raises QkmsError."""
        self._guard.require(request.principal, "keys.import", key_id)

        async def propose() -> ImportVersion:
            new = await self._unwrap_import(request.principal, key_id, import_id, wrapped)
            return ImportVersion(request, key_id, import_id, new, self._voters.list_asked())

        return await self._materials.submit(propose, request)

    async def export(
        self, principal: str, key_id: str, number: int, recipient: Recipient, wanted: Consistency
    ) -> tuple[bytes, Method | None, VersionRecord]:
        """Returns the wrapped material of a version of an exportable key, and the method. Raises QkmsError."""
        await authorize_twice(
            lambda: self._guard.require(principal, "keys.export", key_id),
            lambda: self._versions.fresh(key_id, wanted),
            lambda: self._guard.still(principal, "keys.export", key_id),
            exact=wanted.level in EXACT,
        )
        self._versions.missed.note(key_id, number)
        note_versions(self._versions.select(key_id, number).names)
        with self._store.view() as state:
            key, version = version_for(state, key_id, number, Use.EXPORT)
            root = state.roots[version.epoch]
        require_exportable(key)
        expected = find_import_algorithm(recipient.import_name.rpartition("/")[2])
        if expected not in (None, key.algorithm):
            raise InvalidField(
                "import_name",
                f"is for a key of {expected}, but keys/{key_id} has {key.algorithm}; create the key at the target "
                "with that algorithm",
            )
        purpose = recipient.import_name or f"keys/{key_id}/versions/{version.version}"
        with self._materials.open(key, version, root) as material:
            try:
                wrapped, method = await self._work.run(
                    principal, WRAP_MS, _wrap_material, material, key.algorithm, recipient, purpose
                )
            except (WrappingRejected, InvalidInput) as error:
                raise InvalidField("public_key", str(error), code="WRAPPING_REJECTED") from error
        # Access may have been withdrawn, or the version disabled, while the job was queued.
        self._guard.still(principal, "keys.export", key_id)
        with self._store.view() as state:
            version_for(state, key_id, version.version, Use.EXPORT)
        return wrapped, method, version

    async def _unwrap_import(self, principal: str, key_id: str, import_id: str, wrapped: bytes) -> NewVersion:
        with self._store.view() as state:
            key = state.key(key_id)
            known = state.wrappings.get(key_id)
            root = state.roots.get(known.epoch) if known is not None else None
        if known is None or known.import_id != import_id or root is None:
            # Already used, perhaps by this very request: the ledger then replays its outcome, or refuses.
            return _NO_VERSION
        private = unwrap_import_key(self._roots.kek(root), known.sealed, _binding(known))
        cost_ms = ALGORITHMS[key.algorithm].cost_ms("import")
        try:
            outside = await self._work.run(principal, UNWRAP_MS, private.unwrap, wrapped, _binding(known).purpose)
            self._roots.root(root)  # raises if the node was sealed meanwhile
            material = await self._work.run(
                principal, cost_ms, decode_material, key.algorithm, outside, secrets.token_bytes
            )
        except WrappingRejected as error:
            advice = "; from another cluster, export it with the name of these parameters"
            raise InvalidField("wrapped_material", f"{error}{advice}", code=error.code) from None
        except MaterialRejected as error:
            raise InvalidField("wrapped_material", str(error), code=error.code) from None
        with material:
            return self._materials.wrap(material, key_id, key.algorithm)


def require_exportable(key: KeyRecord) -> None:
    """Raises QkmsError NOT_EXPORTABLE."""
    if not key.exportable:
        name = f"keys/{key.key_id}"
        why = (
            "is not exportable; set exportable in its config in Vault's API, which cannot be undone"
            if key.transit
            else "was not created exportable, and that cannot be changed; its material stays here"
        )
        raise QkmsError("NOT_EXPORTABLE", f"{name} {why}", name=name)


def _generation_ms(method: Method) -> float:
    bits = RSA_BITS.get(method)
    return ALGORITHMS[f"RSA_{bits}_OAEP_SHA256" if bits else "ML_KEM_768"].cost_ms("draw")


def _wrap_material(
    material: VersionSecret, algorithm: str, recipient: Recipient, purpose: str
) -> tuple[bytes, Method | None]:
    encoded = encode_material(algorithm, material)
    method = recipient.method
    cloud = recipient.cloud
    if cloud is None:
        assert method is not None
        return wrap(method, recipient.public, encoded, purpose), method
    try:
        clouds.check_importable(cloud, algorithm, len(encoded))
    except InvalidInput as error:
        operations = ", ".join(ALGORITHMS[algorithm].operations)
        raise QkmsError(
            "ALGORITHM_UNSUITABLE",
            f"{purpose}: {error}",
            algorithm=algorithm,
            operation=f"export for {cloud.value}",
            operations=operations,
        ) from None
    key = load_rsa_public(recipient.public, clouds.MIN_RSA_BITS)
    accepted = clouds.list_methods(cloud, key, len(encoded), is_private_key=algorithm in WITH_PUBLIC_KEY)
    method = method if method in accepted else next(iter(accepted), None)
    return clouds.wrap_by(method, key, encoded), method


def _binding(known: WrappingRecord) -> ImportBinding:
    return ImportBinding(known.key_id, known.import_id, Method(known.method), known.epoch)
