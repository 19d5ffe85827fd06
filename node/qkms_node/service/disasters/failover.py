"""Lets a node continue alone only while no quorum answers, and its backup folder has no newer change.

Its operator can waive the second condition, or both with a takeover.

The members are asked twice: by `continue-alone`, and when the node first starts afterwards, which may be days
later or in another network. From then on the node has acknowledged writes, so nothing may keep it from starting.
"""

from collections.abc import Collection
from contextlib import closing
from pathlib import Path

from qkms.fs import lookup
from qkms_node.config.node import Config
from qkms_node.consensus.model.files import remove, store, sync_folder
from qkms_node.consensus.survivor import NotASurvivor, Survivor
from qkms_node.service.cluster.member_file import load_members
from qkms_node.service.cluster.site_file import list_known_witnesses, load_sites
from qkms_node.service.disasters import losses
from qkms_node.service.disasters.old_quorum import find_live_quorum
from qkms_node.service.disasters.supersession_files import locate_rehearsal_mark
from qkms_node.service.newest_change import find_newer_changes

_TAKE_OVER = """\
To replace the cluster anyway, run continue-alone with --yes --take-over. Its clients then move to this node, its
voters stop, and every change that this node lacks is lost."""

_BEFORE_COMMAND = f"""\
nothing was changed, because {{evidence}}.
For a drill, start this node again and use `qkms-node rehearse` (docs/operate/standby.md).
{_TAKE_OVER}"""

_BEHIND = """\
{folder}, and this node lacks the newest of them.{changes}
To lose nothing, restore that folder instead (docs/operate/restore.md). To continue without those changes, run
continue-alone with --yes --ignore-newer-backups. Then repeat their revocations, and recover their key versions
(docs/operate/recovery.md)."""

_MAYBE_BEHIND = """\
{folder}.
If you can, make the folder readable, and repeat this command. If it is lost too, or you cannot wait, run
continue-alone with --yes --ignore-unreadable-backups. Revocations and keys that this node lacks are then lost."""

_BEFORE_START = f"""\
this node does not start: it has continued alone, but {{evidence}}.
If this folder is a copy for a drill, delete it and use `qkms-node rehearse`. If the cluster is back and should go
on, rebuild this node (docs/operate/troubleshooting.md).
{_TAKE_OVER}"""


class QuorumAlive(Exception):
    """The cluster that this node would replace still works; the message says what to do."""

    code = "QUORUM_ALIVE"


async def require_lost_quorum(config: Config, survivor: Survivor) -> None:
    """Raises QuorumAlive if the other members of a stopped node work without it, and TlsFilesInvalid."""
    if len(survivor.log.members) > 1 and (evidence := await _ask(config, survivor.log.voters)):
        raise QuorumAlive(_BEFORE_COMMAND.format(evidence=evidence))


def explain_newer_backups(
    config: Config, survivor: Survivor, revision: int = 0, *, ignores_unreadable: bool = False
) -> str:
    """Says why continuing from this stopped node may lose changes that its backup folder has; or empty. Blocks.

    A caller that knows the survivor's `revision` saves a replay of its journal.
    """
    newer = find_newer_changes(
        config, config.cluster.id, lambda: revision or losses.compute_state(survivor).revision
    )
    if newer is None or (ignores_unreadable and not newer.is_certain):
        return ""
    changes = "".join(f"\n  {line}" for line in newer.changes)
    return (_BEHIND if newer.is_certain else _MAYBE_BEHIND).format(folder=newer.text, changes=changes)


async def fail_over(
    config: Config,
    survivor: Survivor,
    *,
    takes_over: bool = False,
    ignores_backups: bool = False,
    ignores_unreadable: bool = False,
    revision: int = 0,
) -> None:
    """Makes this stopped node the only member. Raises QuorumAlive, NotASurvivor, TlsFilesInvalid, DiskFault."""
    unconfirmed = _locate_unconfirmed(config)
    if not takes_over:
        survivor.require_others()
        await require_lost_quorum(config, survivor)
        if not ignores_backups and (
            problem := explain_newer_backups(config, survivor, revision, ignores_unreadable=ignores_unreadable)
        ):
            raise NotASurvivor(f"nothing was changed, because {problem}")
        store(unconfirmed, " ".join(survivor.log.voters).encode())
        losses.continue_alone(config, survivor)
        return
    marks = list(filter(lookup.exists, (unconfirmed, locate_rehearsal_mark(config.node.data_dir))))
    if not (marks and _is_alone(config, survivor)):
        losses.continue_alone(config, survivor)
    for mark in marks:
        _remove_durably(mark)


async def confirm_failover(config: Config) -> None:
    """Raises QuorumAlive if this starting node would begin to serve alone beside its working cluster."""
    unconfirmed = _locate_unconfirmed(config)
    stored = lookup.read_optional(unconfirmed)
    if stored is None and not lookup.exists(locate_rehearsal_mark(config.node.data_dir)):
        return
    with closing(losses.open_survivor(config)) as survivor:
        is_alone = _is_alone(config, survivor)
    voters = (stored or b"").decode(errors="replace").split()
    if is_alone and (evidence := await _ask(config, voters)):
        raise QuorumAlive(_BEFORE_START.format(evidence=evidence))
    if stored is not None:
        _remove_durably(unconfirmed)


async def _ask(config: Config, voters: Collection[str]) -> str:
    known = {member.id: member for member in (*config.cluster.members, *load_members(config))}
    del known[config.node.id]
    witnesses = list_known_witnesses(config, load_sites(config))
    return await find_live_quorum(config, list(known.values()), voters, witnesses)


def _is_alone(config: Config, survivor: Survivor) -> bool:
    return set(survivor.log.members) == {config.node.id}


def _locate_unconfirmed(config: Config) -> Path:
    """Returns the path of the file that lists the old voters.

    The file exists from `continue-alone` until the node's next start.
    """
    return config.node.data_dir / "raft" / "unconfirmed"


def _remove_durably(path: Path) -> None:
    remove(path)
    sync_folder(path.parent)
