"""Calls EnrolService.Login at one address; blocks.

grpcio hides the server's certificate, so proving that a node serves there would take a second connection, which a
load balancer may lead to another server. This call therefore speaks HTTP/2 itself: one TLS handshake identifies
the node and carries the token.
"""

import socket
import time
from base64 import b64decode
from contextlib import suppress
from http.client import HTTPException
from urllib.parse import unquote

import grpc
from google.protobuf.message import DecodeError
from h2 import events
from h2.connection import H2Connection
from h2.exceptions import H2Error

from qkms import tls
from qkms.addresses import split_address
from qkms.pki.chains import der_to_pem
from qkms.tls.blocking import handshake_over, receive_over
from qkms.tls.node_identity import NotANode, connect, read_node_id, require_node, require_node_id
from qkms.v1 import enrol_pb2 as pb
from qkms_client.errors import Unavailable
from qkms_client.profile import Profile
from qkms_client.transport.failures.status import DETAILS_KEY, NotSent, Rejected, error_of
from qkms_client.transport.identity.login_targets import Target

MAX_RESPONSE_BYTES = 1024 * 1024
CONNECT_SHARE = 1 / 3

_STREAM = 1
_CODES = {str(code.value[0]): code for code in grpc.StatusCode}


def call_login(
    profile: Profile, target: Target, host: str, context: tls.Context, request: pb.LoginRequest, timeout_s: float
) -> pb.LoginResponse:
    """Sends the request if the right node serves at `target`. `host`: the one to dial. Raises QkmsError."""
    assert profile.login is not None
    address = target.address
    proxy = profile.proxy
    trust_domain = profile.login.trust_domain
    name, port = split_address(address)
    end = time.monotonic() + timeout_s
    try:
        sock = connect(host, port, timeout_s if proxy else timeout_s * CONNECT_SHARE, proxy)
    except (OSError, ValueError, HTTPException) as error:
        raise NotSent(f"no connection: {error}") from None
    with sock:
        try:
            sock.settimeout(timeout_s)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            session = tls.Session(context, name, check_host=not trust_domain)
            received = handshake_over(sock, session, end)
            assert session.peer is not None
            require_node(address, session.peer.certificates[0], trust_domain)
            certificate = der_to_pem(session.peer.certificates[0]).decode()
            if target.node:
                require_node_id(address, certificate, target.node)
            if (node := read_node_id(certificate)) in target.witnesses:
                raise Rejected(f"it leads to the witness {node}, so the token was not sent; name another node")
        except NotANode as error:
            raise Rejected(str(error)) from None
        except OSError as error:
            raise _explain_handshake(error, name) from None
        try:
            body, metadata = _exchange(sock, session, received, address, request.SerializeToString(), end)
            code = _CODES.get(metadata.get("grpc-status", ""), grpc.StatusCode.UNKNOWN)
            if code is grpc.StatusCode.OK:
                return pb.LoginResponse.FromString(body[5:])
            details = b64decode(metadata.get(DETAILS_KEY, "") + "==")
        except TimeoutError:
            raise Unavailable(f"no response within {timeout_s:g} s") from None
        except OSError as error:
            raise Unavailable(f"{error}; if this persists, check that it is the node's enrol.listen") from None
        except (H2Error, DecodeError, ValueError) as error:
            raise Unavailable(f"the response is not gRPC ({type(error).__name__})") from None
    raise error_of(code, unquote(metadata.get("grpc-message", "")), [(DETAILS_KEY, details)])


def _explain_handshake(error: OSError, name: str) -> NotSent:
    if not isinstance(error, tls.TlsError) or not error.verify_code:
        return NotSent(f"the TLS handshake failed: {error}")
    if error.verify_code in tls.OTHER_HOST:
        return Rejected(
            f"its certificate lacks the name {name}, so the token was not sent; for a load balancer, give the "
            "cluster's trust domain as $QKMS_TRUST_DOMAIN or login.trust_domain"
        )
    return Rejected(f"{error}; check the CA and this machine's clock; the token was not sent")


def _exchange(
    sock: socket.socket, session: tls.Session, received: bytes, address: str, message: bytes, end: float
) -> tuple[bytes, dict[str, str]]:
    """Makes the unary call. Returns the response's body, and its headers with the trailers."""
    connection = H2Connection()
    connection.initiate_connection()
    headers = {
        ":method": "POST",
        ":scheme": "https",
        ":path": "/qkms.v1.EnrolService/Login",
        ":authority": address,
        "content-type": "application/grpc",
        "te": "trailers",
        "grpc-timeout": f"{max(1, round((end - time.monotonic()) * 1000))}m",
    }
    connection.send_headers(_STREAM, list(headers.items()))
    # The request fits into the initial window.
    data = b"\0" + len(message).to_bytes(4) + message
    size = connection.max_outbound_frame_size
    for at in range(0, len(data), size):
        connection.send_data(_STREAM, data[at : at + size], end_stream=at + size >= len(data))
    body = b""
    metadata = dict[str, str]()
    total = 0
    while True:
        for event in connection.receive_data(received):
            if isinstance(event, events.ResponseReceived | events.TrailersReceived):
                metadata |= {name.decode(): value.decode() for name, value in event.headers}
            elif isinstance(event, events.DataReceived):
                body += event.data
                connection.acknowledge_received_data(event.flow_controlled_length, _STREAM)
            elif isinstance(event, events.StreamEnded):
                with suppress(OSError):
                    sock.sendall(session.close())
                return body, metadata
            elif isinstance(event, events.StreamReset | events.ConnectionTerminated):
                raise ConnectionResetError("the node ended the call")
        if session.peer_closed:
            raise ConnectionResetError("the node closed the connection")
        if (total := total + len(received)) > MAX_RESPONSE_BYTES:
            raise ValueError("too long")
        if time.monotonic() >= end:
            raise TimeoutError
        sock.sendall(session.send(connection.data_to_send()))
        received = receive_over(sock, session, end)
