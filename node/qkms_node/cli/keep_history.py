"""Implements `qkms-node keep-history`. It changes only a file, which a running node follows."""

from pathlib import Path

import click

from qkms.fs.permissions import keep_owner
from qkms_node.cli.journal import NotChanged
from qkms_node.cli.options import NodeCommand, config_option, load_config
from qkms_node.service.disasters.supersession import describe_claim
from qkms_node.service.disasters.supersession_files import Mark, load_mark, save_mark

_WARNING = """\
nothing was changed. This node has stopped because {cause}.

Keep this side only if that was a mistake. It lacks every change made there since, including revocations.
1. Save a backup of the other side, and its audit log (qkms backup save; qkms audit query mutations).
2. Stop the other side, and move its data folders away.
3. Run this again with --yes beside each node of this side. They may be running.
4. Repeat the other side's revocations, bring its keys over (qkms backup recover), and rebuild its nodes."""


@click.command("keep-history", cls=NodeCommand)
@config_option
@click.option("--yes", is_flag=True, help="Confirm that you give up the changes of the other side.")
def command(config_file: Path | None, yes: bool) -> None:
    """Go on with a cluster that was given up by mistake.

    Use it on each node that reports `superseded` after continue-alone or a restore elsewhere. Without --yes it
    only explains the steps.
    """
    config = load_config(config_file)
    me = config.node.id
    mark = load_mark(config.node.data_dir)
    if mark is None:
        raise NotChanged(f"{me} has not been told to stop; if it does not serve keys, see qkms status")
    if mark.effect != "stopped":
        print(f"{me} already goes on although {describe_claim(mark.claim)}")
        return
    if not yes:
        raise NotChanged(_WARNING.format(cause=describe_claim(mark.claim)))
    with keep_owner(config.node.data_dir / "raft"):
        save_mark(config.node.data_dir, Mark(mark.claim, "kept"))
    print(f"{me} votes again. Keys are served once a majority of the voters does; see qkms status")
