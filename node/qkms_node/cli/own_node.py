"""Connects a command to the node that runs on this machine, with that node's own certificate."""

import grpc

from qkms.fs.pem import read_pem
from qkms.tls.node_identity import DIRECT, node_certificate
from qkms_node.config.node import Config


def open_own_channel(config: Config, timeout_s: float) -> grpc.Channel:
    """Returns a channel to its gRPC listener. Raises NotANode."""
    tls = config.tls
    address = config.me.rpc_address
    node = node_certificate(address, read_pem(tls.ca), tls.certificate, tls.private_key, timeout_s)
    credentials = grpc.ssl_channel_credentials(node.encode(), read_pem(tls.private_key), read_pem(tls.certificate))
    return grpc.secure_channel(address, credentials, DIRECT)
