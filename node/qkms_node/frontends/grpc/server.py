"""The gRPC listeners: the main one with mutual TLS, and one where new nodes request their first certificate.

Both reload their certificate files when they change (`server_credentials`).
"""

import grpc
import grpc.aio

from qkms_node.config import Config
from qkms_node.descriptors import most_connections
from qkms_node.frontends.grpc.credentials import RenewedCertificates
from qkms_node.rpc.expired import ExpiredCertificates
from qkms_node.rpc.interceptor import CallInterceptor
from qkms_node.rpc.places import RESERVED, Places

# The largest single request has a plaintext and its authenticated data, 64 KiB each.
MAX_MESSAGE_BYTES = 512 * 1024

ENROL_MESSAGE_BYTES = 16 * 1024
ENROL_CALLS = 16
ENROL_CONNECTIONS = 64
ENROL_IDLE_MS = 10_000
"""Anyone can open connections to this listener, so idle ones are closed after this time."""


def make_server(
    config: Config, calls: CallInterceptor, expired: ExpiredCertificates, places: Places
) -> grpc.aio.Server:
    """Creates a server without services, bound to the configured address. Raises OSError if that is in use."""
    server = grpc.aio.server(
        interceptors=[calls, expired, places],
        options=[
            ("grpc.max_receive_message_length", MAX_MESSAGE_BYTES),
            ("grpc.max_send_message_length", 4 * 1024 * 1024),
            ("grpc.so_reuseport", 0),
            ("grpc.max_allowed_incoming_connections", most_connections()),
            ("grpc.keepalive_time_ms", 30_000),
            ("grpc.http2.min_ping_interval_without_data_ms", 5_000),
        ],
        maximum_concurrent_rpcs=config.limits.max_concurrent_calls + RESERVED,
    )
    _bind(server, "rpc.listen", config.rpc.listen, RenewedCertificates(config.tls))
    return server


def make_enrol_server(config: Config, listen: str, calls: CallInterceptor) -> grpc.aio.Server:
    """Creates the enrolment listener. It is open to unauthenticated callers, so it has tight limits.

    `calls` must be an `anonymous` interceptor. Raises OSError if the address is in use.
    """
    server = grpc.aio.server(
        interceptors=[calls],
        options=[
            ("grpc.max_receive_message_length", ENROL_MESSAGE_BYTES),
            ("grpc.so_reuseport", 0),
            ("grpc.max_allowed_incoming_connections", ENROL_CONNECTIONS),
            ("grpc.max_connection_idle_ms", ENROL_IDLE_MS),
            ("grpc.server_handshake_timeout_ms", ENROL_IDLE_MS),
        ],
        maximum_concurrent_rpcs=ENROL_CALLS,
    )
    _bind(server, "enrol.listen", listen, RenewedCertificates(config.tls, mutual=False))
    return server


def _bind(server: grpc.aio.Server, field: str, listen: str, certificates: RenewedCertificates) -> None:
    try:
        server.add_secure_port(listen, certificates.credentials())
    except RuntimeError as error:
        raise OSError(f"{field}: {listen} cannot be bound; is another process using it?") from error
