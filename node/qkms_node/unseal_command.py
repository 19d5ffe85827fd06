"""Implements `qkms-node unseal`: sends the secret to the node running on this machine, over its gRPC listener.

It calls with the node's own certificate, which may unseal that node and do nothing else. The secret is typed
without an echo, or read from a descriptor or file; it is never an argument or in the environment.
"""

import getpass
import os
import sys
from pathlib import Path
from typing import Any

import grpc

from qkms.programs.nodes import DIRECT, NotANode, node_certificate
from qkms.programs.pem import read_pem
from qkms.v1 import cluster_pb2 as pb
from qkms.v1 import cluster_pb2_grpc
from qkms_node.config import Config

TIMEOUT_S = 60.0
MAX_SECRET_BYTES = 4096


class UnsealFailed(Exception):
    """The node stays sealed; the message says why."""


def unseal(config: Config, secret_file: Path | None, secret_fd: int | None) -> str:
    """Unseals the running node; returns the result as a message. Raises UnsealFailed."""
    tls = config.tls
    address = config.me.rpc_address
    try:
        node = node_certificate(address, read_pem(tls.ca), tls.certificate, tls.private_key, TIMEOUT_S)
    except NotANode as error:
        raise UnsealFailed(f"{config.node.id}: {error}") from None
    credentials = grpc.ssl_channel_credentials(node.encode(), read_pem(tls.private_key), read_pem(tls.certificate))
    with grpc.secure_channel(address, credentials, DIRECT) as channel:
        stub = cluster_pb2_grpc.ClusterServiceStub(channel)
        try:
            response = stub.Unseal(
                pb.UnsealRequest(secret=_secret(config, secret_file, secret_fd)), timeout=TIMEOUT_S
            )
        except grpc.RpcError as error:
            raise UnsealFailed(f"{config.node.id} at {address}: {_details(error)}") from None
    return f"{config.node.id}: " + ("unsealed" if response.changed else "was not sealed")


def _details(error: Any) -> str:
    # The error of a failed call is also a grpc.Call, which its type does not show.
    return str(error.details() or error.code().name)


def _secret(config: Config, secret_file: Path | None, secret_fd: int | None) -> bytes:
    if secret_file is not None:
        return _line(secret_file.read_bytes())
    if secret_fd is not None:
        with os.fdopen(secret_fd, "rb") as file:
            return _line(file.read(MAX_SECRET_BYTES))
    if config.seal.mode in ("keyfile", "peers"):
        return b""
    what = "Passphrase" if config.seal.mode == "passphrase" else "PIN"
    if sys.stdin.isatty():
        return getpass.getpass(f"{what}: ").encode()
    return _line(sys.stdin.buffer.read(MAX_SECRET_BYTES))


def _line(data: bytes) -> bytes:
    return data.split(b"\n", 1)[0].removesuffix(b"\r")
