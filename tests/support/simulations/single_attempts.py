"""Raw calls to one node of a simulated cluster, without the SDK's retries and failover."""

import grpc
import grpc.aio
from google.protobuf.message_factory import GetMessageClass

from qkms.crypto_port import SERVICE_OF
from qkms_chaos.simulation.cluster.configuration import CRYPTO_PORT, OPERATOR, RPC_PORT
from qkms_chaos.simulation.cluster.pki import issue
from qkms_client.transport.failures.status import error_of
from qkms_node.api.catalog import SERVICES

METHODS = {f"{service.name}/{method.name}": method for service in SERVICES for method in service.methods}
TIMEOUT_S = 60


async def call_node(node, method, caller=OPERATOR, /, *, listener="rpc", **fields):
    """Calls a method such as "KeyService/GetKey" once. Returns the response, or raises the SDK's error.

    With the `listener` "crypto", the call goes to the crypto port if that serves the method.
    """
    descriptor = METHODS[method]
    port = CRYPTO_PORT if listener == "crypto" and f"/qkms.v1.{method}" in SERVICE_OF else RPC_PORT
    channel = grpc.aio.secure_channel(f"{node}:{port}", issue(caller).certificate.read_bytes())
    stub = channel.unary_unary(
        f"/{descriptor.containing_service.full_name}/{descriptor.name}",
        lambda request: request.SerializeToString(),
        GetMessageClass(descriptor.output_type).FromString,
    )
    try:
        return await stub(GetMessageClass(descriptor.input_type)(**fields), timeout=TIMEOUT_S)
    except grpc.aio.AioRpcError as error:
        raise error_of(error.code(), error.details(), error.trailing_metadata()) from None
