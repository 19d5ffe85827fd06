"""The methods that a node also serves at its crypto port (`rpc.crypto_listen`).

A node offers the port in the trailing metadata of its responses at `rpc.listen`. Nodes before 0.11.0 serve only
CryptoService there, and name the port only in that service's responses. So a client sends KeyService there only
once another response has named the port. Streams and administration stay at `rpc.listen`.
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
