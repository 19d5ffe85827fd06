"""Implements the commands on a node's Raft journal: `inspect-journal`, `accept-loss` and `continue-alone`."""

import asyncio
from contextlib import closing
from pathlib import Path

import click

from qkms.findings import join_with_and
from qkms.fs import lookup
from qkms.fs.permissions import keep_owner
from qkms_node.cli.options import NodeCommand, config_option, find_config, load_config
from qkms_node.config.node import Config
from qkms_node.consensus.journal.listing import list_journal
from qkms_node.ledger.history.doubtful import Doubtful
from qkms_node.service.disasters import failover, losses
from qkms_node.setup.enrol_section import add_enrol_section

_LOSS_WARNING = """\
nothing was changed. A node whose disk is new or was reset to an earlier image votes again by itself once it
has caught up with a leader. Accept the loss only if too few other voters are left to elect a leader: data
that the cluster acknowledged, but that only the lost disks held, is then gone. First look for a better copy
of a disk, and for a backup. To accept the loss, run this again with --yes."""

_ALONE_WARNING = """\
nothing was changed. This node's log ends with entry {index} of term {term}; the members are {members}.

Continue alone only if a majority of the voters is lost for good. Otherwise start the others again.
A broken network or a firewall looks the same from here. For a drill, use `qkms-node rehearse` instead.
1. Keep the other nodes from starting with their old data, if you can. They stop serving when they reach this
   one. Until then, a majority of them is a second cluster with different keys.
2. Run this on every survivor, and choose the one with the highest term, and among those the highest entry.
   A witness cannot be chosen. What only it and the lost nodes held is gone.
3. Keep a copy of its data folder. Run this again with --yes, and start the node. It is
   then a cluster of one, and its audit log shows the removal of the others. If it lacks the root, it serves
   keys only after `qkms recovery open`, which needs the recovery shares.
4. Bring back each other node in a new folder: qkms cluster replace OLD NEW --ca FOLDER. For that, --yes adds a
   section [enrol] to this node's configuration if it has none."""

_NO_RETURN = """\
Keep this node at its address: the old nodes stop serving when they reach it there. Where they cannot, or run a
release before 0.5.0, a majority of them forms a second cluster. See docs/operate/recovery.md."""

_UNKNOWN_CAS = """\
The files of {nodes} may still issue certificates, because this node does not know their CAs.
Revoke those yourself: see docs/operate/certificates.md#a-compromised-signing-node."""

_DOUBTFUL = """
This node does not know whether these versions were committed. The lost nodes may have given their numbers to
other material: keys derived from them would then differ without an error, and what they protected is lost.
Check what your services made with them just before the loss, and disable a version that does not fit."""

_yes_option = click.option("--yes", is_flag=True, help="Confirm that you accept the loss of data.")


class NotChanged(Exception):
    """Nothing was changed; the message says why, or what to consider first."""


@click.command("inspect-journal", cls=NodeCommand)
@config_option
def inspect_journal_command(config_file: Path | None) -> None:
    """List the records of the Raft journal, without their content."""
    for line in list_journal(load_config(config_file).node.data_dir / "raft"):
        print(line)


@click.command("accept-loss", cls=NodeCommand)
@config_option
@_yes_option
@click.option("--of-witness", is_flag=True, help="Only record the loss that a witness has accepted.")
def accept_loss_command(config_file: Path | None, yes: bool, of_witness: bool) -> None:
    """Let a node with a new or rolled-back disk vote immediately.

    Use it after the loss of most disks. Without --yes it only explains the consequences.
    """
    config = load_config(config_file)
    if of_witness and config.me.witness:
        raise NotChanged(f"{config.node.id} is a witness; use --of-witness beside another voter")
    print(accept_loss(config.node.data_dir, confirmed=yes, of_witness=of_witness))
    if config.me.witness:
        print(losses.FOR_WITNESS)


def accept_loss(data_dir: Path, *, confirmed: bool, of_witness: bool = False) -> str:
    """Lets this stopped node vote; returns the result as a message. Raises NotChanged, DataDirInUse, DiskFault."""
    raft = data_dir / "raft"
    if not lookup.is_dir(raft / "journal"):
        raise NotChanged(f"{raft} has no journal: this node has never run here")
    if not confirmed:
        raise NotChanged(_LOSS_WARNING)
    if of_witness:
        losses.accept_loss_of_witness(data_dir)
        return "this node starts a new history as soon as it runs and there is a leader"
    was_restricted = losses.accept_loss(data_dir)
    return "the node may vote again; start it" if was_restricted else "this node was already allowed to vote"


@click.command("continue-alone", cls=NodeCommand)
@config_option
@_yes_option
@click.option("--take-over", is_flag=True, help="Replace the cluster even if it still has a quorum.")
@click.option(
    "--ignore-newer-backups",
    is_flag=True,
    help="Give up the changes that the backup folder has, and this node lacks. The folder is not read.",
)
@click.option(
    "--ignore-unreadable-backups",
    is_flag=True,
    help="Continue although the backup folder is lost or hangs. Newer changes in it still stop the command.",
)
def continue_alone_command(
    config_file: Path | None,
    yes: bool,
    take_over: bool,
    ignore_newer_backups: bool,
    ignore_unreadable_backups: bool,
) -> None:
    """Make this node the only member, after a majority was lost for good.

    It first asks the other members, and refuses while they have a quorum. It also refuses if the backup folder has
    newer changes than this node. For a drill, use rehearse.

    Without --yes it only explains the consequences. If the configuration has no section [enrol], --yes adds one,
    so that other nodes can join.
    """
    path = find_config(config_file)
    config = load_config(path)
    waived = {"ignores_backups": ignore_newer_backups, "ignores_unreadable": ignore_unreadable_backups}
    print(continue_alone(config, confirmed=yes, takes_over=take_over, **waived))
    if config.enrol is None:
        print(add_enrol_section(path, config))


def continue_alone(
    config: Config,
    *,
    confirmed: bool,
    takes_over: bool = False,
    ignores_backups: bool = False,
    ignores_unreadable: bool = False,
) -> str:
    """Makes this stopped node the only member; returns the result as a message.

    Raises NotChanged, QuorumAlive, and the errors of Survivor.
    """
    if config.me.witness:
        raise NotChanged(
            f"{config.node.id} is a witness: it holds no root, so alone it could use no key. Continue with "
            "another node. If none is left, the shares recover everything from here: see docs/operate/recovery.md"
        )
    me = config.node.id
    raft = config.node.data_dir / "raft"
    with keep_owner(raft), closing(losses.open_survivor(config)) as survivor:
        log = survivor.log
        doubtful = _describe_doubtful(losses.find_doubtful(survivor))
        if not confirmed:
            if not takes_over:
                asyncio.run(failover.require_lost_quorum(config, survivor))
            members = ", ".join(sorted(log.members))
            warning = _ALONE_WARNING.format(index=log.index, term=log.term, members=members)
            newer = ""
            if not (takes_over or ignores_backups):
                newer = failover.explain_newer_backups(config, survivor, ignores_unreadable=ignores_unreadable)
            refusal = [f"\nWith --yes alone, this command will refuse, because {newer}"] if newer else []
            raise NotChanged("\n".join([warning, *doubtful, *refusal]))
        state = losses.compute_state(survivor)
        signing = {other for other, settings in state.member_settings.items() if "signing" in settings.duties}
        signers = sorted(other for other in signing - {me} if not state.member_settings[other].ca_key)
        asyncio.run(
            failover.fail_over(
                config,
                survivor,
                takes_over=takes_over,
                ignores_backups=ignores_backups,
                ignores_unreadable=ignores_unreadable,
                revision=state.revision,
            )
        )
    lines = [f"{me} is now the only member of {config.cluster.id}. Start it, and then:"]
    if config.ca is None or config.ca.key_file is None:
        lines.append(f"  qkms cert intermediate {me} --ca FOLDER    # unless it signs certificates already")
    for other in sorted(log.members.keys() - {me}):
        lines.append(f"  qkms cluster replace {other} {other}{' --ca FOLDER' if other in signing else ''}")
    if signers:
        lines.append(_UNKNOWN_CAS.format(nodes=join_with_and(signers)))
    return "\n".join([*lines, _NO_RETURN, *doubtful])


def _describe_doubtful(found: list[Doubtful]) -> list[str]:
    lines = [f"  keys/{each.key_id}/versions/{each.number}: {each.remedy}" for each in found]
    return [_DOUBTFUL, *lines] if found else []
