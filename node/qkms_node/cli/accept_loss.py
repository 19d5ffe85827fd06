"""Implements `qkms-node accept-loss`: lets a node vote although its disk may have lost acknowledged data."""

import os
from pathlib import Path

import click

from qkms_node.cli.options import NodeCommand, config_option, load_config, yes_option
from qkms_node.consensus.journal.newcomer import accept_loss
from qkms_node.consensus.model.files import lock_folder

WARNING = """\
nothing was changed. A node whose disk is new or was reset to an earlier image votes again by itself once it
has caught up with a leader. Accept the loss only if too few other voters are left to elect a leader: data
that the cluster acknowledged, but that only the lost disks held, is then gone. First look for a better copy
of a disk, and for a backup. To accept the loss, run this again with --yes."""


class NotAccepted(Exception):
    """Nothing was changed; the message says why."""


@click.command("accept-loss", cls=NodeCommand)
@config_option
@yes_option
def command(config_file: Path | None, yes: bool) -> None:
    """Let a node with a new or rolled-back disk vote immediately.

    Use it after the loss of most disks. Without --yes it only explains the consequences.
    """
    print(run(load_config(config_file).node.data_dir, sure=yes))


def run(data_dir: Path, *, sure: bool) -> str:
    """Accepts the loss if `sure`; returns the result as a message. Raises NotAccepted, DataDirInUse, DiskFault."""
    raft = data_dir / "raft"
    if not (raft / "journal").is_dir():
        raise NotAccepted(f"{raft} has no journal: this node has never run here")
    if not sure:
        raise NotAccepted(WARNING)
    lock = lock_folder(raft)
    try:
        held_back = accept_loss(raft / "journal")
    finally:
        os.close(lock)
    return "the node may vote again; start it" if held_back else "this node was already allowed to vote"
