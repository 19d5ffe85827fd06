"""Keeps a restore from giving the root to the machine of a former witness, which nobody has trusted with it."""

import socket
from collections.abc import Iterable
from contextlib import suppress
from functools import cache
from shlex import join

from qkms.addresses import split_address
from qkms_node.ledger.members.records import MemberRecord
from qkms_node.ledger.sites.topology import Topology, read_topology
from qkms_node.ledger.state import Refusal, State


def require_no_former_witness(
    backup: State, members: Iterable[MemberRecord], topology: Topology, recipient: str
) -> None:
    """Refuses if a member that holds roots has the id or the Raft address of one of the backup's witnesses.

    `members` and `topology` are those of the new cluster. `recipient` is the node that has opened the backup.
    This may block: an address that the lost cluster did not have may be another name for a witness's, so both are
    resolved.
    """
    known = {each.raft_address for each in backup.members.values()}
    resolve = cache(resolve_address)

    def is_same(new: str, old: str) -> bool:
        return new == old if new in known else not resolve(new).isdisjoint(resolve(old))

    lost = read_topology(backup)
    witnesses = [each for each in backup.members.values() if each.node_id in lost.witnesses]
    found = {
        member.node_id: format_addition(member, lost, witness.node_id)
        for member in members
        for witness in witnesses
        if member.node_id not in topology.witnesses
        and (member.node_id == witness.node_id or is_same(member.raft_address, witness.raft_address))
    }
    if not found:
        return
    names = " and ".join(found)
    commands = " and ".join(f"`{command}`" for command in found.values())
    message = (
        f"the root would go to {names}, whose id or address was that of a witness. Stop the new nodes, empty "
        f"their data disks, and repeat the steps from `qkms-node init` without {names}, which must also leave "
        f"your profile. After the restore, run {commands}. If such a machine may hold your keys now, give its "
        "node another id and port instead"
    )
    if recipient in found:
        message += (
            f". This command has already sent the backup's roots to {recipient}; unless you trust its machine, "
            "treat it as a compromised node (docs/operate/revocation.md)"
        )
    raise Refusal("BACKUP_REJECTED", message)


def resolve_address(address: str) -> set[tuple[str, int]]:
    """Returns the host's name and its IP addresses, each with the port. A lost host's name may have none."""
    host, port = split_address(address)
    names = {host.lower().removesuffix(".")}
    with suppress(OSError, UnicodeError):
        names.update(str(each[4][0]) for each in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM))
    return {(name, port) for name in names}


def format_addition(member: MemberRecord, lost: Topology, lost_id: str) -> str:
    """Returns the command that adds `member` in the place that the node `lost_id` had."""
    words = ["qkms", "cluster", "add", member.node_id]
    words += ["--raft-address", member.raft_address, "--rpc-address", member.rpc_address]
    if lost.is_placed(lost_id):
        words += ["--site", lost.site_of[lost_id]]
    if lost_id in lost.witnesses:
        words.append("--witness")
    elif member.sae_id not in ("", member.node_id):
        words += ["--sae-id", member.sae_id]
    return join(words)
