"""Import and export of key material, which is always wrapped in transit."""

from qkms.crypto.wrapping import Method, WrappingPrivateKey, wrap
from qkms.v1 import key_pb2 as pb
from qkms_client.codec import decode
from qkms_client.consistency import Consistency
from qkms_client.transport.calls.call import SharedState, call
from qkms_client.transport.flow import Flow
from qkms_client.types import Grade, ImportParameters, Key, KeyVersion
from qkms_client.types.arguments import Octets
from qkms_client.types.names import key_name, version_name
from qkms_client.types.secret import ExportedMaterial


def get_import_parameters(
    shared: SharedState, key: str | Key, method: Method, request_id: str, timeout: float | None
) -> Flow[ImportParameters]:
    """GetImportParameters."""
    request = pb.GetImportParametersRequest(
        request_id=request_id,
        name=key_name(key),
        method=int(method),  # type: ignore[arg-type]
    )
    response = yield from call(shared, request, pb.GetImportParametersResponse, timeout=timeout)
    return decode.import_parameters(response.parameters, decode.header(response.header), response.replayed)


def import_wrapped(
    shared: SharedState, name: str, wrapped_material: Octets, request_id: str, timeout: float | None
) -> Flow[KeyVersion]:
    """ImportVersion. `name`: of the import parameters."""
    request = pb.ImportVersionRequest(request_id=request_id, name=name, wrapped_material=bytes(wrapped_material))
    response = yield from call(shared, request, pb.ImportVersionResponse, timeout=timeout)
    return decode.version(response.version, decode.header(response.header), response.replayed)


def import_version(
    shared: SharedState,
    key: str | Key,
    material: Octets,
    method: Method,
    ids: tuple[str, str],
    timeout: float | None,
) -> Flow[KeyVersion]:
    """GetImportParameters, wrapping, and ImportVersion. `ids`: the request ids of the two calls."""
    parameters = yield from get_import_parameters(shared, key, method, ids[0], timeout)
    wrapped = wrap(method, parameters.public_key, bytes(material), parameters.name)
    return (yield from import_wrapped(shared, parameters.name, wrapped, ids[1], timeout))


def export_wrapped(
    shared: SharedState,
    key: str | Key | KeyVersion,
    version: int | None,
    method: Method,
    public_key: Octets,
    consistency: Consistency | None,
    timeout: float | None,
    import_name: str = "",
) -> Flow[pb.ExportVersionResponse]:
    """ExportVersion, wrapped with a public key chosen by the caller."""
    request = pb.ExportVersionRequest(
        name=version_name(key, version),
        method=int(method),  # type: ignore[arg-type]
        public_key=bytes(public_key),
        import_name=import_name,
    )
    response = yield from call(shared, request, pb.ExportVersionResponse, consistency=consistency, timeout=timeout)
    return response


def export_version(
    shared: SharedState,
    key: str | Key | KeyVersion,
    version: int | None,
    consistency: Consistency | None,
    timeout: float | None,
) -> Flow[ExportedMaterial]:
    """ExportVersion, wrapped with a new ML-KEM-768 key of this process, and unwrapping."""
    private = WrappingPrivateKey.generate(Method.MLKEM768_AES_KWP)
    response = yield from export_wrapped(
        shared, key, version, private.method, private.public, consistency, timeout
    )
    material = private.unwrap(response.wrapped_material, version_name(key, version))
    return ExportedMaterial(material, response.version, Grade(response.grade), decode.header(response.header))
