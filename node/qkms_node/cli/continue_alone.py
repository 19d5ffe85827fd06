"""Implements `qkms-node continue-alone`: the way back after a majority of the nodes was lost for good."""

import secrets
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from uuid import uuid4

import click

from qkms_node.cli.options import NodeCommand, config_option, load_config, yes_option
from qkms_node.config.node import Config
from qkms_node.consensus.survivor import Survivor
from qkms_node.ledger.command import Request
from qkms_node.ledger.commands import PromoteMember, RemoveMember, encode_command
from qkms_node.pki.csr import node_uri

WARNING = """\
nothing was changed. This node's log ends with entry {index} of term {term}; the members are {members}.

Continue alone only if a majority of the voters is lost for good. Otherwise start the others again.
1. Make sure that the other nodes are stopped, and will not start again with their old data. If a majority of
   them still runs, there will be two clusters with different keys.
2. Run this on every survivor, and choose the one with the highest term, and among those the highest entry.
   What only the lost nodes held is gone.
3. Copy its data folder, then run this there again with --yes, and start the node. It is then a cluster of one,
   with all keys; its audit log shows the removal of the others.
4. On the other machines, move the data folders aside, and let the nodes join again: qkms cluster add."""


class NotConfirmed(Exception):
    """Nothing was changed; the message tells what to consider."""


@click.command("continue-alone", cls=NodeCommand)
@config_option
@yes_option
def command(config_file: Path | None, yes: bool) -> None:
    """Make this node the only member, after a majority was lost for good.

    Without --yes it only explains the consequences.
    """
    print(run(load_config(config_file), sure=yes))


def run(config: Config, *, sure: bool) -> str:
    """Makes this stopped node the only member if `sure`; returns the result as a message.

    Raises NotConfirmed, and the errors of Survivor.
    """
    founders = {member.id: member.raft_address for member in config.cluster.members}
    me = config.node.id
    with closing(Survivor(config.node.data_dir / "raft", config.cluster.id, me, founders)) as survivor:
        log = survivor.log
        if not sure:
            members = ", ".join(sorted(log.members))
            raise NotConfirmed(WARNING.format(index=log.index, term=log.term, members=members))
        principal = node_uri(config.tls.trust_domain, me)
        survivor.continue_alone(lambda others: _commands(principal, me, others))
    return f"{me} is now the only member of {config.cluster.id}; start it, then add members with qkms cluster add"


def _commands(principal: str, me: str, others: Sequence[str]) -> list[bytes]:
    """The ledger's part: this node votes, and the others leave as if an operator had removed them."""

    def request() -> Request:
        return Request(str(uuid4()), secrets.token_bytes(32), principal)

    removals = [RemoveMember(request(), other) for other in others]
    return [encode_command(command) for command in (PromoteMember(request(), me), *removals)]
