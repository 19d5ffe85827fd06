"""Implements `qkms-node trust-witness`, which calls the running node.

A restart would lose the root in seal mode `peers`.
"""

import json
from pathlib import Path
from typing import Any

import click
import grpc

from qkms.tls.node_identity import NotANode
from qkms.v1 import cluster_pb2 as pb
from qkms.v1 import cluster_pb2_grpc
from qkms_node.cli.journal import NotChanged
from qkms_node.cli.options import NodeCommand, config_option, load_started_config
from qkms_node.cli.own_node import open_own_channel
from qkms_node.config.node import Config

TIMEOUT_S = 30.0

_WARNING = """\
nothing was changed. Only the witness {witness} has the newest log entries, so no other voter can be elected.
You have two choices, and neither loses a write:

1. Wait. The cluster recovers by itself when a voter with those entries returns.
2. Let {witness} lead until {node} has caught up. Nobody can check what it sends meanwhile: whoever controls
   its machine or its TLS key could grant themselves any permission, and then use every key.

To trust it, run this again with --yes. Afterwards, review the newest changes: qkms audit query mutations"""


@click.command("trust-witness", cls=NodeCommand)
@config_option
@click.option("--yes", is_flag=True, help="Confirm that nobody has tampered with the witness.")
@click.option("--json", "as_json", is_flag=True, help="Print the witness and the new leader as JSON.")
def command(config_file: Path | None, yes: bool, as_json: bool) -> None:
    """Let a witness lead once, if only it has the newest writes.

    Run it beside a running voter that is no witness, when qkms status reports witness-ahead. The witness passes
    its log on, and hands over. Without --yes it only explains the choice.
    """
    config = load_started_config(config_file)
    response = _call(config, confirmed=yes)
    witness = response.witness
    leader = response.header.leader_id
    if not yes:
        raise NotChanged(_WARNING.format(witness=witness, node=config.node.id))
    if as_json:
        print(json.dumps({"witness": witness, "leader": leader or None}))
    elif not leader:
        print(f"{witness} may lead once, but has not been elected yet; see qkms status")
    elif leader == witness:
        print(f"{witness} leads, and hands over when another voter has caught up; see qkms status")
    else:
        print(f"{leader} leads, and {witness} only votes again")


def _call(config: Config, *, confirmed: bool) -> pb.TrustWitnessResponse:
    me = config.node.id
    if config.me.witness:
        raise NotChanged(f"{me} is a witness, which cannot vouch for itself; run this beside another voter")
    try:
        with open_own_channel(config, TIMEOUT_S) as channel:
            stub = cluster_pb2_grpc.ClusterServiceStub(channel)
            return stub.TrustWitness(pb.TrustWitnessRequest(confirmed=confirmed), timeout=TIMEOUT_S)
    except NotANode as error:
        raise NotChanged(f"{me} must be running: {error}") from None
    except grpc.RpcError as error:
        refusal: Any = error  # also a grpc.Call, which its type does not show
        problem = refusal.details() or refusal.code().name
        if confirmed and refusal.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED):
            problem += "; it is unknown whether the witness is trusted, so see qkms status"
        raise NotChanged(f"{config.me.rpc_address}: {problem}") from None
