"""Implements `qkms-node inspect-journal`."""

from pathlib import Path

import click

from qkms_node.cli.options import NodeCommand, config_option, load_config
from qkms_node.consensus.journal.listing import list_journal


@click.command("inspect-journal", cls=NodeCommand)
@config_option
def command(config_file: Path | None) -> None:
    """List the records of the Raft journal, without their content."""
    for line in list_journal(load_config(config_file).node.data_dir / "raft"):
        print(line)
