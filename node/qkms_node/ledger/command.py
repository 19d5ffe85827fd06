"""Base types of all commands: the request a command answers, and the encoding.

Commands are msgpack-encoded tagged structs: a command is a map with its tag
under `t`. The commands themselves are in the folders of their subjects;
`commands` gathers them.
"""

from typing import Annotated, ClassVar

import msgspec

from qkms_node.ledger.facts import Facts
from qkms_node.ledger.since import Since


class Ownership(msgspec.Struct, frozen=True):
    """The condition that `principal`, or one that matches a pattern in `creators`, has created a key."""

    key_id: str
    principal: str
    creators: tuple[str, ...] = ()


class Request(msgspec.Struct, frozen=True):
    """The caller, and the identity of the request for deduplication.

    `request_id` is a UUID chosen by the caller; `fingerprint` is SHA-256 (32
    bytes) over the principal, the method and the canonical request.
    `forget`: the ledger does not remember the outcome, so a retry is applied
    again. Needs cluster version 6. `owned`: the conditions on which the caller
    was authorized (`access.ownership`). Needs cluster version 9.
    `approval`: who has approved the call, as the metadata of its audit record.
    `enable_denied`: a rule denies the caller `keys.enable` (`keys.revival`).
    """

    request_id: str
    fingerprint: bytes
    principal: str
    forget: Annotated[bool | msgspec.UnsetType, Since(6)] = msgspec.UNSET
    owned: Annotated[tuple[Ownership, ...] | msgspec.UnsetType, Since(9)] = msgspec.UNSET
    approval: Annotated[dict[str, str] | msgspec.UnsetType, Since(16)] = msgspec.UNSET
    enable_denied: Annotated[bool | msgspec.UnsetType, Since(17)] = msgspec.UNSET


class Command(msgspec.Struct, frozen=True, tag_field="t", forbid_unknown_fields=True):
    """Base of all commands."""

    FACTS: ClassVar[Facts]
    """Each command must declare its own FACTS. If one does not, importing `commands` raises TypeError."""


class ClientCommand(Command, frozen=True):
    """A command requested by a client: already authorised by policy, and audited under its principal."""

    request: Request


class Mutation(ClientCommand, frozen=True):
    """A command whose outcome is remembered, so that a retried request is answered from memory."""
