"""Exports a version for the import into a cloud."""

from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from qkms.crypto.clouds import Cloud
from qkms.crypto.wrapping import Method
from qkms.v1 import key_pb2 as pb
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
    response = yield from call(shared, request, pb.ExportVersionResponse, timeout=timeout)
    content = cloud_imports.encode_file(cloud, response.wrapped_material, kid)
    return CloudExport(content, response.version, Method(response.method) if response.method else None)
