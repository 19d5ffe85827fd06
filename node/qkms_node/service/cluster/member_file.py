"""Remembers the cluster's members outside `data_dir`, so that an emptied node finds its cluster again.

The file is next to the node's certificate, which outlives a rebuild too. It lists the members that
`cluster.members` lacks, and does not exist while there are none.
"""

from collections.abc import Iterable
from pathlib import Path

import msgspec

from qkms.fs.atomic import replace_durably
from qkms_node.config.fields import ConfigError
from qkms_node.config.node import Config
from qkms_node.config.sections import Member
from qkms_node.ledger.members.records import MemberRecord
from qkms_qkd.unreadable import UNREADABLE


def member_file(config: Config) -> Path:
    """The path of the file. Several nodes may share a folder of certificates."""
    return config.tls.certificate.with_name(f"{config.cluster.id}.{config.node.id}.members.json")


def load_members(config: Config) -> tuple[Member, ...]:
    """Returns the remembered members. Raises ConfigError."""
    path = member_file(config)
    try:
        return msgspec.json.decode(path.read_bytes(), type=tuple[Member, ...])
    except FileNotFoundError:
        return ()
    except OSError as error:
        raise ConfigError(f"{path}: cannot be read: {error.strerror}") from error
    except UNREADABLE:
        raise ConfigError(f"{path}: is not a list of members; delete it, and the node writes a new one") from None


def select_unlisted(config: Config, records: Iterable[MemberRecord]) -> tuple[Member, ...]:
    """Returns the other members that `cluster.members` does not list at their present address."""
    listed = {(member.id, member.raft_address) for member in config.cluster.members}
    return tuple(
        Member(id=m.node_id, raft_address=m.raft_address, rpc_address=m.rpc_address, sae_id=m.sae_id)
        for m in records
        if m.node_id != config.node.id and (m.node_id, m.raft_address) not in listed
    )


def save_members(config: Config, members: tuple[Member, ...]) -> None:
    """Replaces the remembered members. Raises OSError."""
    if members:
        replace_durably(member_file(config), msgspec.json.format(msgspec.json.encode(members)), 0o644)
    else:
        member_file(config).unlink(missing_ok=True)
