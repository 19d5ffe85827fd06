"""The methods that a node also serves at its crypto port (`rpc.crypto_listen`).

A node offers the port in the trailing metadata of its responses at `rpc.listen`. Streams and administration
stay there.
"""

from collections.abc import Mapping
from typing import Any

from qkms.v1 import crypto_pb2, key_pb2

KEY_SERVICE = "qkms.v1.KeyService"

SERVICES: tuple[Any, ...] = (
    crypto_pb2.DESCRIPTOR.services_by_name["CryptoService"],
    key_pb2.DESCRIPTOR.services_by_name["KeyService"],
)

SERVICE_OF: Mapping[str, str] = {
    f"/{service.full_name}/{method.name}": service.full_name
    for service in SERVICES
    for method in service.methods
    if not method.server_streaming
}
"""The service of each method at that port, by the method's path."""
