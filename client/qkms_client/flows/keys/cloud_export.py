"""Exports a version for the import into a cloud."""

from contextlib import suppress

from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from qkms.crypto.clouds import Cloud, check_importable
from qkms.crypto.wrapping import Method
from qkms.errors import InvalidInput
from qkms.v1 import key_pb2 as pb
from qkms_client.errors import AlgorithmUnsuitable, InvalidField, PermissionDenied, UpgradeRequired
from qkms_client.flows.keys.import_export import export_version
from qkms_client.flows.keys.lifecycle import get_key
from qkms_client.formats import cloud_imports
from qkms_client.formats.cloud_imports import CloudExport
from qkms_client.transport.calls.call import SharedState, call
from qkms_client.transport.flow import Flow


def export_for_cloud(
    shared: SharedState,
    name: str,
    cloud: Cloud,
    wrapping_key: bytes,
    kid: str,
    method: Method | None,
    may_wrap_locally: bool,
    timeout: float | None,
) -> Flow[CloudExport]:
    """ExportVersion with `cloud`. `name`: of the version."""
    public = cloud_imports.load_wrapping_key(wrapping_key)
    cloud_imports.require_kid(cloud, kid)
    request = pb.ExportVersionRequest(
        name=name,
        public_key=public.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo),
        cloud=pb.Cloud.Value(f"CLOUD_{cloud.name}"),
        preferred_method=int(method or 0),  # type: ignore[arg-type]
    )
    try:
        response = yield from call(shared, request, pb.ExportVersionResponse, timeout=timeout)
    except InvalidField as error:
        # An older node does not know `cloud`, and so misses the method.
        if not any(violation.field == "method" for violation in error.fields):
            raise
        if not may_wrap_locally:
            raise UpgradeRequired(
                f"{error.endpoint} runs a release that cannot wrap a key for a cloud; upgrade the cluster, or "
                "pass may_wrap_locally=True, which holds the key in clear in this process"
            ) from None
    else:
        content = cloud_imports.encode_file(cloud, response.wrapped_material, kid)
        return CloudExport(content, response.version, Method(response.method) if response.method else None)
    return (yield from _wrap_locally(shared, name, cloud, wrapping_key, kid, method, timeout))


def _wrap_locally(
    shared: SharedState,
    name: str,
    cloud: Cloud,
    wrapping_key: bytes,
    kid: str,
    method: Method | None,
    timeout: float | None,
) -> Flow[CloudExport]:
    key_name, _, number = name.rpartition("/versions/")
    exported = yield from export_version(shared, key_name, int(number), None, timeout)
    with suppress(PermissionDenied):  # exporting does not require permission to read the key
        key = yield from get_key(shared, key_name, None, timeout)
        try:
            check_importable(cloud, key.algorithm, len(exported.material))
        except InvalidInput as error:
            raise AlgorithmUnsuitable(f"{name}: {error}") from None
    accepted = cloud_imports.list_methods(cloud, wrapping_key, exported.material)
    method = method if method in accepted else next(iter(accepted), None)
    content = cloud_imports.wrap_for(cloud, wrapping_key, exported.material, kid, method)
    return CloudExport(content, exported.version, method, wrapped_locally=True)
