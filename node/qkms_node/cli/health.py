"""Implements `qkms-node health`: asks the node that runs on this machine, for a container's probe.

It connects to the node's own listener, with the node's certificate. So it needs no name service, no operator's
profile, and no way through a firewall.
"""

from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import click
import grpc
from grpc_health.v1 import health, health_pb2

from qkms.addresses import split_address
from qkms.cli.parameters import Name
from qkms.tls.node_identity import DIRECT
from qkms_node.cli.options import NodeCommand, config_option, load_started_config
from qkms_node.config.node import Config
from qkms_node.pki import tls_files
from qkms_node.telemetry.health import ASPECTS, LIVE, READ, WRITE

TIMEOUT_S = 5.0
_WILDCARDS = ("0.0.0.0", "::")  # noqa: S104 - read from the configuration, not bound


class Unhealthy(Exception):
    """The node does not answer, or reports a problem; the message says which."""


@click.command("health", cls=NodeCommand)
@config_option
@click.argument("aspect", type=Name(list(ASPECTS)), default=LIVE)
def command(config_file: Path | None, aspect: str) -> None:
    """Ask the node running here whether it is healthy; exit status 1 if not.

    The default aspect is live. ready is like read, but also holds for a witness, which serves no keys.
    """
    print(ask_health(load_started_config(config_file), aspect))


def ask_health(config: Config, aspect: str) -> str:
    """Returns a message if the node is healthy in this aspect. Raises Unhealthy, TlsFilesInvalid."""
    pem = tls_files.read(config.tls)
    credentials = grpc.ssl_channel_credentials(pem.ca, pem.private_key, pem.certificate)
    name, _ = split_address(config.me.rpc_address)
    address = _local_address(config.rpc.listen)
    with grpc.secure_channel(address, credentials, (*DIRECT, ("grpc.ssl_target_name_override", name))) as channel:
        check = channel.unary_unary(
            f"/{health.SERVICE_NAME}/Check",
            request_serializer=health_pb2.HealthCheckRequest.SerializeToString,
            response_deserializer=health_pb2.HealthCheckResponse.FromString,
        )
        try:
            response = check(health_pb2.HealthCheckRequest(service=ASPECTS[aspect]), timeout=TIMEOUT_S)
        except grpc.RpcError as error:
            if (end := tls_files.validity(config.tls)[1]) <= datetime.now(UTC):
                raise Unhealthy(
                    f"{config.node.id}: its certificate expired at {end:%Y-%m-%d %H:%M} UTC; renew it with "
                    "`qkms cert renew FILE --ca FOLDER`, and replace the file or Secret"
                ) from None
            raise Unhealthy(f"{config.node.id} does not answer at {address}: {_details(error)}") from None
    if response.status != health_pb2.HealthCheckResponse.SERVING:
        if config.me.witness and ASPECTS[aspect] in (READ, WRITE):
            raise Unhealthy(f"{config.node.id}: {aspect}: a witness serves no keys; ask for the aspect ready")
        raise Unhealthy(f"{config.node.id}: {aspect}: not healthy; `qkms status` and the node's log say why")
    return f"{config.node.id}: {aspect}: healthy"


def _local_address(listen: str) -> str:
    """Returns the address at which this machine reaches a listener, which may be bound to a wildcard."""
    host, port = split_address(listen)
    host = "127.0.0.1" if host in _WILDCARDS else host  # the machine may have no IPv6
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _details(error: Any) -> str:
    # The error of a failed call is also a grpc.Call, which its type does not show.
    return str(error.details() or error.code().name)
