"""Commands, outcomes, and their encoding in the Raft log.

The commands of each subject are defined in `keys.commands`, `roots.commands` and so
on; other packages import them from here. Decoding is strict: a command that
this version does not know raises `UnknownCommand`, which stops the node rather
than let its state diverge.
"""

from collections.abc import Iterator
from typing import Union

import msgspec

from qkms_node.ledger.access.commands import *
from qkms_node.ledger.access.records import (
    AnchorRecord,
    GrantRecord,
    PolicyRecord,
    RoleRecord,
    TenantRecord,
    TokenRecord,
)
from qkms_node.ledger.backups.commands import *
from qkms_node.ledger.certificates.commands import *
from qkms_node.ledger.certificates.records import RevocationRecord
from qkms_node.ledger.command import *
from qkms_node.ledger.facts import Facts, Restore, Room, Safeguard
from qkms_node.ledger.history.commands import *
from qkms_node.ledger.issuers.commands import *
from qkms_node.ledger.issuers.records import IssuerRecord
from qkms_node.ledger.keys.commands import *
from qkms_node.ledger.keys.records import KeyRecord, VersionRecord, WrappingRecord
from qkms_node.ledger.keys.transit_commands import *
from qkms_node.ledger.kmip.commands import *
from qkms_node.ledger.members.commands import *
from qkms_node.ledger.members.records import MemberRecord
from qkms_node.ledger.mounts.commands import *
from qkms_node.ledger.roots.commands import *
from qkms_node.ledger.roots.records import RootRecord
from qkms_node.ledger.sessions.commands import *
from qkms_node.ledger.sessions.records import SessionRecord
from qkms_node.ledger.sites.commands import *
from qkms_qkd.unreadable import UNREADABLE


class UnknownCommand(Exception):
    """A log entry that this version cannot read. Upgrade this node before it rejoins."""

    code = "UNKNOWN_COMMAND"


class AdvanceTime(Command, frozen=True, tag="advance_time"):
    """Changes nothing itself; carries the leader's time, so that scheduled actions run when due."""

    FACTS = Facts(since=1, room=Room.NONE, restore=Restore.IGNORED, safeguard=Safeguard.NONE, detail=())


AnyCommand = Command


def _kinds(parent: type[Command]) -> Iterator[type[Command]]:
    """Yields the concrete commands below `parent`, which are the classes without subclasses."""
    children = parent.__subclasses__()
    if not children:
        if "FACTS" not in vars(parent):
            raise TypeError(f"the command {parent.__name__} must declare its FACTS; see qkms_node.ledger.facts")
        yield parent
    for child in children:
        yield from _kinds(child)


COMMANDS = tuple(_kinds(Command))
"""Every command that this version knows."""


def select_methods(*restores: Restore) -> frozenset[str]:
    """Returns the tags of the commands whose `FACTS.restore` is one of `restores`.

    A command's tag is also the `method` of its audit record.
    """
    return frozenset(str(kind.__struct_config__.tag) for kind in COMMANDS if kind.FACTS.restore in restores)


class Outcome(msgspec.Struct, frozen=True, omit_defaults=True):
    """The result of applying one command.

    A refusal has a stable `code` and changed nothing. `changed` is also false
    if the command found its effect already in place; `note` then says so.
    `replayed` marks the remembered outcome of an earlier identical request.
    """

    revision: int
    changed: bool = False
    replayed: bool = False
    code: str = ""
    message: str = ""
    metadata: dict[str, str] = {}
    note: str = ""
    key: KeyRecord | None = None
    version: VersionRecord | None = None
    session: SessionRecord | None = None
    root: RootRecord | None = None
    wrapping: WrappingRecord | None = None
    member: MemberRecord | None = None
    certificate: bytes = b""
    policy: PolicyRecord | None = None
    role: RoleRecord | None = None
    tenant: TenantRecord | None = None
    grant: GrantRecord | None = None
    anchor: AnchorRecord | None = None
    token: TokenRecord | None = None
    revocation: RevocationRecord | None = None
    issuer: IssuerRecord | None = None


_encoder = msgspec.msgpack.Encoder()
_commands: msgspec.msgpack.Decoder[AnyCommand] = msgspec.msgpack.Decoder(Union[COMMANDS])
_outcomes = msgspec.msgpack.Decoder(Outcome)


def encode_command(command: AnyCommand) -> bytes:
    """Encodes a command for the Raft log."""
    return _encoder.encode(command)


def decode_command(data: bytes) -> AnyCommand:
    """The inverse of `encode_command`; raises `UnknownCommand`."""
    try:
        return _commands.decode(data)
    except UNREADABLE as error:
        raise UnknownCommand(f"log entry of {len(data)} bytes: {error}; upgrade this node") from error


def encode_outcome(outcome: Outcome) -> bytes:
    """Encodes an outcome, to remember it for replays and to send it back to the proposer."""
    return _encoder.encode(outcome)


def decode_outcome(data: bytes) -> Outcome:
    """The inverse of `encode_outcome`; raises `UnknownCommand`."""
    try:
        return _outcomes.decode(data)
    except UNREADABLE as error:
        raise UnknownCommand(f"outcome of {len(data)} bytes: {error}; upgrade this node") from error
