"""Rules of membership changes: the resulting configuration, or the reason for refusal. Pure.

Each change affects one member, so any majority before it and any majority after it share a member (Raft
dissertation, 4.1). A new member joins as a learner and is promoted once it has the log, because a lagging voter
would count for every quorum without contributing to it. Repeating a change that already took effect succeeds and
changes nothing.
"""

from typing import Literal

import msgspec
from msgspec.structs import replace

from qkms.addresses import split_address
from qkms_node.consensus.model.configuration import Address, Configuration, MemberId

MAX_VOTERS = 9
MAX_MEMBERS = 32

Kind = Literal["add_learner", "promote", "remove", "add_witness", "mark_witness"]
"""The kinds of membership change.

`mark_witness` marks a member as a witness, and `add_witness` adds a learner and marks it in the same entry. Both
need cluster version 12.
"""


class ChangeImpossible(ValueError):
    """The change is invalid for this configuration; the message says why and what to do."""

    code = "CHANGE_IMPOSSIBLE"


class Change(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A change of one member. A change that adds the member needs `address`, the host:port that peers dial."""

    kind: Kind
    member: MemberId
    address: Address | None = None


def changed(configuration: Configuration, change: Change) -> Configuration:
    """Returns the configuration after `change`, unchanged if it already took effect. Raises ChangeImpossible."""
    match change.kind:
        case "add_learner":
            return _with_learner(configuration, change.member, change.address)
        case "promote":
            return _with_voter(configuration, change.member)
        case "remove":
            return _without(configuration, change.member)
        case "add_witness":
            return _with_mark(_with_learner(configuration, change.member, change.address), change.member)
        case "mark_witness":
            return _with_mark(configuration, change.member)


def _with_mark(configuration: Configuration, member: str) -> Configuration:
    if not configuration.has(member):
        raise ChangeImpossible(f"{member} is not a member; add it first")
    _require_another_leader(configuration, member)
    return replace(configuration, witnesses=tuple(sorted({*configuration.witnesses, member})))


def _require_another_leader(configuration: Configuration, member: str) -> None:
    if not configuration.voters.keys() - {member, *configuration.witnesses}:
        raise ChangeImpossible(f"{member} is the last voter that is no witness; nobody else could lead")


def _with_learner(configuration: Configuration, member: str, address: str | None) -> Configuration:
    if address is None:
        raise ChangeImpossible(f"adding {member} requires its address (host:port)")
    try:
        split_address(address)
    except ValueError as error:
        raise ChangeImpossible(f"the address of {member}: {error}") from None
    members = configuration.members
    if members.get(member) == address:
        return configuration
    if member in members:
        raise ChangeImpossible(
            f"{member} is a member at {members[member]}; remove it before it joins at {address}"
        )
    taken = next((other for other, at in members.items() if at == address), None)
    if taken is not None:
        raise ChangeImpossible(f"{address} is already the address of {taken}")
    if len(members) >= MAX_MEMBERS:
        raise ChangeImpossible(f"the cluster already has the maximum of {MAX_MEMBERS} members")
    return replace(configuration, learners={**configuration.learners, member: address})


def _with_voter(configuration: Configuration, member: str) -> Configuration:
    if member in configuration.voters:
        return configuration
    if member not in configuration.learners:
        raise ChangeImpossible(f"{member} is not a member; add it as a learner first")
    if len(configuration.voters) >= MAX_VOTERS:
        raise ChangeImpossible(f"the cluster already has the maximum of {MAX_VOTERS} voters")
    learners = {m: a for m, a in configuration.learners.items() if m != member}
    voters = {**configuration.voters, member: configuration.learners[member]}
    return Configuration(voters, learners, configuration.witnesses)


def _without(configuration: Configuration, member: str) -> Configuration:
    if set(configuration.voters) == {member}:
        raise ChangeImpossible(f"{member} is the last voter; a cluster needs at least one")
    if configuration.witnesses:
        _require_another_leader(configuration, member)
    voters = {m: a for m, a in configuration.voters.items() if m != member}
    learners = {m: a for m, a in configuration.learners.items() if m != member}
    return Configuration(voters, learners, tuple(m for m in configuration.witnesses if m != member))
