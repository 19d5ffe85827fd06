"""KeyService: disabling, staged versions, compromise, deletion, import and export."""

from contextlib import suppress
from datetime import UTC, datetime, timedelta
from uuid import UUID

from qkms.crypto.wrapping import Method
from qkms.v1 import key_pb2 as pb
from qkms_client.aio.runner import AsyncRunner
from qkms_client.consistency import Consistency
from qkms_client.errors import PermissionDenied, PrivateKeyInvalid
from qkms_client.flows import cloud_export, import_export, partners, retirement, vault_import
from qkms_client.flows import keys as flows
from qkms_client.formats.cloud_imports import Cloud, CloudExport
from qkms_client.formats.private_keys import is_der, to_pkcs8
from qkms_client.retirement import QUIET, Retirement
from qkms_client.transport.client_state import new_request_id
from qkms_client.types import Activation, ImportParameters, Key, KeyImport, KeyVersion, PartnerStaging
from qkms_client.types.algorithms import MACS
from qkms_client.types.arguments import Octets
from qkms_client.types.names import key_name, version_name
from qkms_client.types.secret import ExportedMaterial


class AsyncLifecycleCalls(AsyncRunner):
    """The lifecycle of keys and versions. `request_id` and `timeout` work as for keys."""

    async def disable_key(
        self, key: str | Key, *, request_id: str | UUID | None = None, timeout: float | None = None
    ) -> Key:
        """Disables a key: no version can be used until the key is enabled."""
        request = pb.DisableKeyRequest(request_id=new_request_id(request_id), name=key_name(key))
        return await self._run(flows.change_key(self._rules, request, pb.DisableKeyResponse, timeout))

    async def enable_key(
        self, key: str | Key, *, request_id: str | UUID | None = None, timeout: float | None = None
    ) -> Key:
        """Enables a disabled key."""
        request = pb.EnableKeyRequest(request_id=new_request_id(request_id), name=key_name(key))
        return await self._run(flows.change_key(self._rules, request, pb.EnableKeyResponse, timeout))

    async def delete_key(
        self,
        key: str | Key,
        *,
        etag: str = "",
        request_id: str | UUID | None = None,
        timeout: float | None = None,
    ) -> Key:
        """Deletes a key whose versions are all destroyed, and returns its tombstone. The name cannot be used
        again.

        Raises KeyHasVersions, DeletionProtected, EtagMismatch.
        """
        request = pb.DeleteKeyRequest(request_id=new_request_id(request_id), name=key_name(key), etag=etag)
        return await self._run(flows.change_key(self._rules, request, pb.DeleteKeyResponse, timeout))

    async def stage_version(
        self, key: str | Key, *, request_id: str | UUID | None = None, timeout: float | None = None
    ) -> KeyVersion:
        """Creates a version that is not used until it is activated. Raises RotationPending."""
        request = pb.StageVersionRequest(request_id=new_request_id(request_id), name=key_name(key))
        return await self._run(flows.change_version(self._rules, request, pb.StageVersionResponse, timeout))

    async def stage_partner_version(
        self,
        key: str | Key,
        partner: str,
        *,
        ticket: str | None = None,
        request_id: str | UUID | None = None,
        timeout: float | None = None,
    ) -> PartnerStaging:
        """Stages a QKD key from the link to another organisation, which stages the same key.

        Without `ticket`, draws the key; send the result's ticket to the partner. With the partner's ticket, or a
        bare key_ID, collects it; repeating that changes nothing. The key then gets its versions in no other way.
        `timeout` applies to each node that is asked for the link.

        Raises TicketRejected, LinkUnusable, LinkNotFound, RotationPending, IllegalTransition, GradeTooLow.
        """
        identifier = new_request_id(request_id)
        return await self._run(
            partners.stage_partner_version(self._rules, key_name(key), partner, ticket, identifier, timeout)
        )

    async def validate_version(
        self,
        key: str | Key | KeyVersion,
        version: int | None = None,
        *,
        ticket: str | None = None,
        request_id: str | UUID | None = None,
        timeout: float | None = None,
    ) -> KeyVersion:
        """Validates a staged version once a quorum of nodes has unwrapped it; see `staging` of the result.

        For a version that is shared with a partner, pass the `ticket` that the partner's side shows for its own
        version; that needs `keys.get` too. Without it, nothing checks that the partner has the same key.
        Raises VersionNotValidated if the nodes take more than a few seconds, TicketRejected and IllegalTransition.
        """
        request = pb.ValidateVersionRequest(request_id=new_request_id(request_id), name=version_name(key, version))
        if ticket is not None:
            return await self._run(partners.validate_with_ticket(self._rules, request, ticket, timeout))
        return await self._run(flows.change_version(self._rules, request, pb.ValidateVersionResponse, timeout))

    async def activate_version(
        self,
        key: str | Key | KeyVersion,
        version: int | None = None,
        *,
        expected_primary_version: int | None = None,
        immediately: bool = False,
        request_id: str | UUID | None = None,
        timeout: float | None = None,
    ) -> Activation:
        """Makes a validated version the primary one. Earlier versions can still decrypt.

        Without `expected_primary_version`, the client reads it first. Raises VersionConflict, VersionNotValidated,
        and ActivationTooEarly until the key's max_staleness has passed since the staging, and its lead_time since
        the validation. `immediately` waits for neither, for emergencies.
        """
        identifier = new_request_id(request_id)
        return await self._run(
            flows.activate_version(
                self._rules, key, version, expected_primary_version, identifier, timeout, immediately=immediately
            )
        )

    async def abort_version(
        self,
        key: str | Key | KeyVersion,
        version: int | None = None,
        *,
        reason: str = "",
        request_id: str | UUID | None = None,
        timeout: float | None = None,
    ) -> KeyVersion:
        """Abandons a staged version: it is destroyed immediately, and its number is not used again."""
        request = pb.AbortVersionRequest(
            request_id=new_request_id(request_id), name=version_name(key, version), reason=reason
        )
        return await self._run(flows.change_version(self._rules, request, pb.AbortVersionResponse, timeout))

    async def compromise_version(
        self,
        key: str | Key | KeyVersion,
        version: int | None = None,
        *,
        reason: str = "",
        request_id: str | UUID | None = None,
        timeout: float | None = None,
    ) -> KeyVersion:
        """Marks a version as compromised, permanently. It can no longer encrypt, and decrypts only if the key has
        allow_compromised_decrypt. If it was the primary version, rotate the key.
        """
        request = pb.CompromiseVersionRequest(
            request_id=new_request_id(request_id), name=version_name(key, version), reason=reason
        )
        return await self._run(flows.change_version(self._rules, request, pb.CompromiseVersionResponse, timeout))

    async def get_import_parameters(
        self,
        key: str | Key,
        method: Method = Method.MLKEM768_AES_KWP,
        *,
        request_id: str | UUID | None = None,
        timeout: float | None = None,
    ) -> ImportParameters:
        """Returns a one-time public key to wrap material with (`qkms.crypto.wrapping.wrap`). It replaces the
        previous one.
        """
        identifier = new_request_id(request_id)
        return await self._run(import_export.get_import_parameters(self._rules, key, method, identifier, timeout))

    async def import_wrapped(
        self,
        parameters: ImportParameters | str,
        wrapped_material: Octets,
        *,
        request_id: str | UUID | None = None,
        timeout: float | None = None,
    ) -> KeyVersion:
        """Stages material that was wrapped with import parameters, given as such or by name.

        Raises ImportNotFound, WrappingRejected, MaterialRejected, RotationPending, GradeTooLow, RelaysRefused,
        QberTooHigh.
        """
        name = parameters if isinstance(parameters, str) else parameters.name
        identifier = new_request_id(request_id)
        return await self._run(
            import_export.import_wrapped(self._rules, name, wrapped_material, identifier, timeout)
        )

    async def import_version(
        self,
        key: str | Key,
        material: Octets,
        method: Method = Method.MLKEM768_AES_KWP,
        *,
        timeout: float | None = None,
    ) -> KeyVersion:
        """Wraps key material locally and stages it: the bytes of a key, or a private key as PKCS #8 in DER.

        If you need to retry an import after an unknown outcome, use get_import_parameters and import_wrapped
        instead. Raises the same errors as import_wrapped.
        """
        ids = (new_request_id(None), new_request_id(None))
        return await self._run(import_export.import_version(self._rules, key, material, method, ids, timeout))

    async def import_private_key(
        self,
        key: str | Key,
        private_key: Octets,
        passphrase: Octets | None = None,
        method: Method = Method.MLKEM768_AES_KWP,
        *,
        timeout: float | None = None,
    ) -> KeyVersion:
        """Imports a private key from the content of a PEM or DER file, encrypted or not; see
        `qkms_client.formats.private_keys`.

        Raises PrivateKeyInvalid before the key is sent, and the same errors as import_wrapped.
        """
        material = to_pkcs8(private_key, passphrase)
        if is_der(material):
            # A node would accept it as an HMAC key. Importing does not require permission to read the key.
            with suppress(PermissionDenied):
                target = await self._run(flows.get_key(self._rules, key, None, timeout))
                if target.algorithm in MACS:
                    raise PrivateKeyInvalid(
                        f"{target.name} is for {target.algorithm}; choose a key of the same algorithm"
                    )
        return await self.import_version(key, material, method, timeout=timeout)

    async def import_vault_backup(
        self,
        key: str | Key,
        backup: str | Octets,
        *,
        exportable: bool = False,
        timeout: float | None = None,
    ) -> KeyImport:
        """Creates a key with all versions of a backup from Vault's `transit/backup`, wrapped in transit.

        `backup` may also be the output of `vault read`. Repeating the call changes nothing, except that it adds
        the versions that Vault has made since, and raises the minimum versions to the backup's. That needs
        `keys.update`; if it is refused, the call logs a warning. `exportable` also allows Vault's backups here.
        Raises KeyExists, MaterialRejected, InvalidField, UpgradeRequired.
        """
        identifier = new_request_id(None)
        flow = vault_import.import_vault_backup(self._rules, key, backup, exportable, identifier, timeout)
        return await self._run(flow)

    async def export_for_cloud(
        self,
        key: str | Key | KeyVersion,
        version: int | None = None,
        *,
        cloud: Cloud,
        wrapping_key: Octets,
        kid: str = "",
        method: Method | None = None,
        may_wrap_locally: bool = False,
        timeout: float | None = None,
    ) -> CloudExport:
        """Returns a version as the file that a cloud imports, wrapped by the node to the cloud's RSA key.

        `wrapping_key`: PEM or DER. `kid`: its identifier, for Azure. `method` is used if the cloud accepts it for
        this key. `may_wrap_locally`: with an older node, get the key in clear and wrap it here.
        Raises NotExportable, AlgorithmUnsuitable, WrappingRejected, InvalidField, UpgradeRequired.
        """
        name = version_name(key, version)
        public = bytes(wrapping_key)
        flow = cloud_export.export_for_cloud(
            self._rules, name, cloud, public, kid, method, may_wrap_locally, timeout
        )
        return await self._run(flow)

    async def export_wrapped(
        self,
        key: str | Key | KeyVersion,
        version: int | None = None,
        *,
        method: Method,
        public_key: Octets,
        import_name: str = "",
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> bytes:
        """Returns the material of a version, wrapped with the given public key.

        The purpose of the wrapping is the name of the version. To move it to another cluster, pass the `method`,
        `public_key` and `name` (as `import_name`) of that cluster's import parameters; its `import_wrapped` then
        takes the result. Raises NotExportable, WrappingRejected, UpgradeRequired.
        """
        flow = import_export.export_wrapped(
            self._rules, key, version, method, public_key, consistency, timeout, import_name
        )
        return (await self._run(flow)).wrapped_material

    async def export_version(
        self,
        key: str | Key | KeyVersion,
        version: int | None = None,
        *,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> ExportedMaterial:
        """Returns the material of a version of an exportable key, wrapped in transit. Raises NotExportable."""
        return await self._run(import_export.export_version(self._rules, key, version, consistency, timeout))

    async def retire_version(
        self,
        key: str | Key | KeyVersion,
        version: int | None = None,
        *,
        quiet: timedelta = QUIET,
        timeout: float | None = None,
    ) -> Retirement:
        """Takes the next step towards destroying a version that is no longer needed. Call it again later.

        Before the first call, rotate the key and rewrap all data under the version. The first call disables the
        version; `enable_version` reverts that. After `quiet`, if no member has refused a call that
        needed it, the next call schedules the destruction with the cluster's grace period; `restore_version`
        reverts that. Requires `audit.query`. Raises VersionIsPrimary, also for the first version of a KMIP object;
        and AuditUnavailable, unless every member responds and has a complete log of its calls in that period.

        Only calls are checked, so backups and other data that nobody reads meanwhile are lost with the version.
        Find encrypted files with `inspect_file`, and move them with `rewrap_file`.
        """
        ids = (new_request_id(None), new_request_id(None))
        flow = retirement.retire_version(self._rules, key, version, quiet, datetime.now(UTC), ids, timeout)
        return await self._run(flow)
