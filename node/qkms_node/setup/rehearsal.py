"""Copies a node's data for a drill, and configures the copy so that it shares nothing with production.

The copy continues alone as in a real failover. It listens at no member's address, so no service and no voter finds
it. Its configuration exists only in memory, so nobody can start it later by mistake.
"""

import shutil
import socket
from contextlib import closing, suppress
from pathlib import Path

from msgspec.structs import replace

from qkms.fs import lookup
from qkms_node.config.listeners import list_listeners
from qkms_node.config.node import Config
from qkms_node.config.sections import RpcSection
from qkms_node.consensus.journal.segments import JournalDamaged
from qkms_node.consensus.snapshot.snapshot_file import SnapshotDamaged
from qkms_node.service.backups.folder import JOURNAL_RESERVE_BYTES
from qkms_node.service.cluster.member_file import load_members
from qkms_node.service.disasters import losses

_ATTEMPTS = 5


class CannotRehearse(Exception):
    """The drill cannot begin or go on; the message says why."""


def configure_rehearsal(config: Config, folder: Path, port: int) -> Config:
    """Returns the configuration of a copy in `folder`, whose clients connect to `port`. Raises CannotRehearse.

    It names the sections that the copy keeps. So it has no backup folder, KME, partner, CA or further listener,
    and a section that is added to the configuration later does not reach it either.
    """
    if config.me.witness:
        raise CannotRehearse(f"{config.node.id} is a witness, which holds no root; rehearse on another node")
    taken = [address for _, address in list_listeners(config)]
    for member in (*config.cluster.members, *load_members(config)):
        taken += [member.raft_address, member.rpc_address]
    if any(address.endswith(f":{port}") for address in taken):
        raise CannotRehearse(
            f"the cluster uses port {port}, so its clients could find the copy; give another --port"
        )
    me = replace(config.me, rpc_address=_change_port(config.me.rpc_address, port))
    members = tuple(me if member.id == me.id else member for member in config.cluster.members)
    return Config(
        node=replace(config.node, data_dir=folder / "data"),
        cluster=replace(config.cluster, members=members),
        raft=replace(config.raft, listen=find_unused_address(), link_keys="off"),
        rpc=RpcSection(listen=_change_port(config.rpc.listen, port), drain_ms=config.rpc.drain_ms),
        # A node writes files beside its certificate, and finds its CA beside its private key.
        tls=replace(config.tls, certificate=folder / "node.pem", private_key=folder / "node.key"),
        seal=config.seal,
        root=config.root,
        access=config.access,
        limits=config.limits,
    )


def prepare_rehearsal(config: Config, copy: Config) -> None:
    """Copies the data of a node, which may be running, and lets the copy continue alone.

    Raises CannotRehearse, OSError, and the errors of Survivor.
    """
    source = config.node.data_dir
    if not lookup.is_dir(source / "raft" / "journal"):
        raise CannotRehearse(f"{source} has no journal: this node has never run here")
    shutil.copyfile(config.tls.certificate, copy.tls.certificate)
    copy.tls.private_key.symlink_to(config.tls.private_key)  # a key that is kept off the disks stays off them
    # A running node may write or delete a file while it is copied. Real damage also fails the last attempt.
    for _ in range(_ATTEMPTS - 1):
        with suppress(FileNotFoundError, JournalDamaged, SnapshotDamaged):
            _copy_and_continue(source, copy)
            return
        shutil.rmtree(copy.node.data_dir)
    _copy_and_continue(source, copy)


def _copy_and_continue(source: Path, copy: Config) -> None:
    # The journal comes first: later snapshots and roots fit an earlier journal, but not the other way round.
    for name in ("raft/journal", "raft/snapshots", "."):
        target = copy.node.data_dir / name
        target.mkdir(mode=0o700, parents=True, exist_ok=True)
        for path in filter(lookup.is_file, lookup.list_folder(source / name)):
            if shutil.disk_usage(target).free - path.stat().st_size < JOURNAL_RESERVE_BYTES:
                raise CannotRehearse(f"the copy would fill the disk of {target}; set TMPDIR to a larger one")
            shutil.copy(path, target)
    with closing(losses.open_survivor(copy)) as survivor:
        if set(survivor.log.members) != {copy.node.id}:
            losses.continue_alone(copy, survivor)


def _change_port(address: str, port: int) -> str:
    return f"{address.rpartition(':')[0]}:{port}"


def find_unused_address() -> str:
    """Returns an address on loopback. A node needs one for Raft even if it has no peer."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{probe.getsockname()[1]}"
