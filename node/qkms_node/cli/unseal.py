"""Implements `qkms-node unseal`: sends the secret to the node running on this machine, over its gRPC listener.

It calls with the node's own certificate, which needs no rule for that. The secret is typed
without an echo, or read from a descriptor or file; it is never an argument or in the environment.
"""

import getpass
import sys
from pathlib import Path
from typing import Any

import click
import grpc

from qkms.cli.parameters import STREAM
from qkms.errors import InvalidInput
from qkms.fs import lookup
from qkms.fs.blocking import read_descriptor
from qkms.fs.bounded import read_file
from qkms.fs.passphrases import MAX_SEAL_INPUT_BYTES, check_new_passphrase, list_unseal_attempts
from qkms.fs.redaction import describe_secret_file
from qkms.tls.node_identity import NotANode
from qkms.v1 import cluster_pb2 as pb
from qkms.v1 import cluster_pb2_grpc
from qkms_node.cli.options import NodeCommand, config_option, load_started_config
from qkms_node.cli.own_node import open_own_channel
from qkms_node.config.node import Config
from qkms_node.service.root_store.roots import FILE_NAME

TIMEOUT_S = 60.0


class UnsealFailed(Exception):
    """The node stays sealed; the message says why."""


@click.command("unseal", cls=NodeCommand)
@config_option
@click.option(
    "--secret-file",
    type=click.Path(allow_dash=True, readable=False),
    metavar="FILE",
    help="Read the secret from FILE; - for stdin.",
)
@click.option("--secret-fd", type=int, metavar="N", help="Read the secret from descriptor N.")
def command(config_file: Path | None, secret_file: str | None, secret_fd: int | None) -> None:
    """Supply the passphrase or PIN to the node running here.

    Without an option it prompts for the secret, or reads it from stdin.
    """
    if secret_file is not None and secret_fd is not None:
        raise click.UsageError("--secret-fd is not allowed with --secret-file")
    print(unseal(load_started_config(config_file), secret_file, secret_fd))


def unseal(config: Config, secret_file: str | Path | None, secret_fd: int | None) -> str:
    """Unseals the running node; returns the result as a message. Raises UnsealFailed."""
    address = config.me.rpc_address
    try:
        channel = open_own_channel(config, TIMEOUT_S)
    except NotANode as error:
        raise UnsealFailed(f"{config.node.id}: {error}") from None
    with channel:
        attempts = _list_attempts(config, _read_secret(config, secret_file, secret_fd))
        stub = cluster_pb2_grpc.ClusterServiceStub(channel)
        for secret in attempts:
            try:
                response = stub.Unseal(pb.UnsealRequest(secret=secret), timeout=TIMEOUT_S)
            except grpc.RpcError as error:
                refusal: Any = error  # also a grpc.Call, which its type does not show
                if refusal.code() is not grpc.StatusCode.INVALID_ARGUMENT:
                    break
            else:
                return f"{config.node.id}: " + ("unsealed" if response.changed else "was not sealed")
    raise UnsealFailed(f"{config.node.id} at {address}: {refusal.details() or refusal.code().name}")


def _list_attempts(config: Config, content: bytes) -> list[bytes]:
    if not content.strip(b"\r\n"):
        return [b""]  # the node uses its configured secret
    passphrase = config.seal.mode == "passphrase"
    stored = lookup.is_visible(config.node.data_dir / FILE_NAME)
    try:
        if passphrase and not stored and (pitfall := check_new_passphrase(content)):
            print(f"qkms-node: warning: {pitfall}", file=sys.stderr)
        return list_unseal_attempts(content, stored_passphrase=passphrase and stored)
    except InvalidInput as error:
        raise UnsealFailed(str(error)) from None


def _read_secret(config: Config, secret_file: str | Path | None, secret_fd: int | None) -> bytes:
    if secret_file is not None and secret_file != STREAM:
        try:
            return read_file(Path(secret_file))
        except OSError as error:
            raise UnsealFailed(f"--secret-file {describe_secret_file(secret_file)}: {error.strerror}") from None
    if secret_fd is not None:
        return read_descriptor(secret_fd, MAX_SEAL_INPUT_BYTES)
    if config.seal.mode in ("keyfile", "peers"):
        return b""
    what = "Passphrase" if config.seal.mode == "passphrase" else "PIN"
    if sys.stdin.isatty():
        return getpass.getpass(f"{what}: ").encode()
    return sys.stdin.buffer.read(MAX_SEAL_INPUT_BYTES)
