"""Imports a key of Vault's transit engine with all its versions."""

from dataclasses import replace
from uuid import uuid4

from qkms.crypto.wrapping import Method, wrap
from qkms.errors import InvalidInput
from qkms.fs.text import keep_ascii
from qkms.v1 import key_pb2 as pb
from qkms.vault_backup import decode_backup, find_backup
from qkms_client.codec import decode
from qkms_client.codec.validation import MAX_REQUEST_BYTES
from qkms_client.consistency import linearizable
from qkms_client.errors import EtagMismatch, InvalidField, QkmsError
from qkms_client.flows.keys.lifecycle import get_key, update_key
from qkms_client.transport.calls.call import SharedState, call
from qkms_client.transport.failures.retry import Verdict, verdict
from qkms_client.transport.flow import Flow
from qkms_client.types import Key, KeyImport
from qkms_client.types.arguments import Octets
from qkms_client.types.names import key_name

_MAX_BUNDLE_BYTES = MAX_REQUEST_BYTES - 2048
_VALIDATION_S = {pb.RSA_2048: 1.0, pb.RSA_3072: 2.0, pb.RSA_4096: 5.0}
"""How long a busy node may take to validate one version."""
_OTHER_VALIDATION_S = 0.01


def read_bundle(backup: str | Octets) -> pb.KeyBundle:
    """Reads a backup, or the output of `vault read` that has one. Secret. Raises InvalidInput."""
    text = backup if isinstance(backup, str) else keep_ascii(bytes(backup)).decode()
    return decode_backup(find_backup(text))


def import_vault_backup(
    shared: SharedState,
    key: str | Key,
    backup: str | Octets,
    exportable: bool,
    request_id: str,
    timeout: float | None,
) -> Flow[KeyImport]:
    """GetWrappingKey, wrapping, and ImportKey."""
    try:
        bundle = read_bundle(backup)
    except InvalidInput as error:
        raise InvalidField(f"the backup {error}") from None
    if bundle.ByteSize() > _MAX_BUNDLE_BYTES:
        raise InvalidField("the backup has too many versions; rewrap the oldest data, then trim the key in Vault")
    # Vault makes a backup only of a key that has both, so they say nothing about the owner's wishes.
    bundle.exportable = bundle.allow_plaintext_backup = exportable
    bundle.allow_rotation = bundle.imported  # a move ends with a native version
    bundle.ClearField("rotation_period")  # Vault may still rotate, and would use the same version numbers
    name = key_name(key)
    wrapping = yield from call(
        shared, pb.GetWrappingKeyRequest(name=name), pb.GetWrappingKeyResponse, timeout=timeout
    )
    request = pb.ImportKeyRequest(
        request_id=request_id,
        key_id=name.removeprefix("keys/"),
        wrapped_bundle=wrap(Method.MLKEM768_AES_KWP, wrapping.public_key, bundle.SerializeToString(), name),
    )
    # Another attempt would begin the validation again, and earlier calls say nothing about its duration.
    more_s = len(bundle.versions) * _VALIDATION_S.get(bundle.algorithm, _OTHER_VALIDATION_S)
    patient = replace(
        shared, timeout=shared.timeout + more_s, attempt_timeout=shared.attempt_timeout + more_s, latencies=None
    )
    response = yield from call(patient, request, pb.ImportKeyResponse, timeout=timeout)
    header = decode.header(response.header)
    imported = decode.key(response.key, header, response.replayed)
    raised = yield from _raise_minimums(shared, imported, bundle, timeout)
    return KeyImport(
        key=raised or imported,
        versions=tuple(version.version for version in bundle.versions),
        already_imported=response.already_imported,
        header=header,
        raised_minimum=raised is not None,
    )


def _find_higher_minimums(key: Key, bundle: pb.KeyBundle) -> dict[str, int]:
    """The bundle's minimum versions that exceed the key's, by setting. 0 and 1 both exclude no version."""
    names = ("min_decrypt_version", "min_encrypt_version")
    return {name: getattr(bundle, name) for name in names if getattr(bundle, name) > max(1, getattr(key, name))}


def _raise_minimums(
    shared: SharedState, key: Key, bundle: pb.KeyBundle, timeout: float | None
) -> Flow[Key | None]:
    """Raises the key's minimum versions to the bundle's. Returns the updated key, or None if it is unchanged.

    An existing key keeps its other settings, but versions that Vault has retired since must not stay usable here.
    The etag prevents lowering a minimum that somebody has just raised.
    """
    while higher := _find_higher_minimums(key, bundle):
        try:
            try:
                return (yield from update_key(shared, key, key.etag, str(uuid4()), higher, timeout))
            except EtagMismatch:
                key = yield from get_key(shared, key, linearizable(), timeout)
        except QkmsError as error:
            if verdict(error) is Verdict.REFUSED:
                error.message = (
                    f"{key.name} has the backup's versions, but its minimum versions could not be raised to the "
                    f"backup's, so retired versions are still usable: {error.message}"
                )
            raise
    return None
