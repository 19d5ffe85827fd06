"""What was committed, and when: the reference against which every result and every error is checked.

It watches all nodes apply commands. The first node that applies one defines its outcome and the facts after it,
and all others must agree (`ledgers-agree`). No request may change the ledger twice (`one-effect`). No history
may reuse a revision or a version number of an earlier one (`histories-differ`).
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from itertools import takewhile
from math import inf

from qkms_chaos.simulation.cluster.runtime.runtime import Runtime
from qkms_node.keys.grade import Grade
from qkms_node.keys.hierarchy.salt import is_salted
from qkms_node.ledger.commands import (
    AnyCommand,
    Mutation,
    Outcome,
    SaltVersions,
    StartHistory,
    decode_command,
    decode_outcome,
)
from qkms_node.ledger.keys.records import KeyRecord, VersionRecord
from qkms_node.ledger.members.records import MemberRecord, MemberRole
from qkms_node.ledger.records import EventRecord, EventType
from qkms_node.ledger.roots.records import EpochState, RootRecord
from qkms_node.ledger.state import State
from qkms_node.service.ledger.store import LedgerStore


@dataclass
class Facts:
    """The ledger at one revision, which was the latest from `since` to `until` (true time).

    Attributes:
        has_roles: Whether the services have their permissions yet.
        denied: The keys that a deny rule names.
        history: The id of the revision's history.
        first_version: The number below which a missing version counts as lost.
    """

    revision: int
    since: float
    keys: Mapping[str, KeyRecord]
    versions: Mapping[tuple[str, int], VersionRecord]
    has_roles: bool
    denied: frozenset[str]
    history: int = 0
    first_version: int = 1
    until: float = inf


class Truth:
    """Each of `listeners` gets every command once, with its outcome and the state after it."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._outcomes: dict[tuple[int, int], bytes] = {}
        self._positions: dict[LedgerStore, tuple[int, int]] = {}
        self.history = [Facts(0, -inf, {}, {}, False, frozenset())]
        self._newest = (0, 0)
        self._is_losing = False
        self._materials: dict[tuple[str, int, int], bytes] = {}
        self._is_survivors_first = False
        self.contested: set[tuple[str, int]] = set()
        """Versions from a survivor's uncommitted entries, which the lost majority made with other material."""
        self.events: list[EventRecord] = []
        self.effects: dict[str, int] = {}
        """The revision at which each request changed the ledger, by request id."""
        self.members: dict[str, MemberRecord] = {}
        self.revoked_before_ms: dict[str, int] = {}
        """For each principal that is revoked as a whole, the time from which its certificates are valid again."""
        self.roots: dict[int, RootRecord] = {}
        self.active_epoch = self.time_ms = 0
        self.lost_logs = 0
        self.given_up: set[str] = set()
        """The machines that run with the log of a history that was given up."""
        self.listeners: list[Callable[[AnyCommand, Outcome, State], None]] = []
        apply = LedgerStore.apply

        def watch(store: LedgerStore, index: int, time_ms: int, command: bytes) -> bytes:
            outcome = apply(store, index, time_ms, command)
            if runtime.current.name not in self.given_up:
                self._compare(store, index, command, outcome)
            return outcome

        runtime.patch(LedgerStore, "apply", watch)

    @property
    def latest(self) -> Facts:
        """The facts now."""
        return self.history[-1]

    @property
    def voters(self) -> list[str]:
        """The members that are recorded as voters."""
        return [name for name, member in self.members.items() if member.role is MemberRole.VOTER]

    @property
    def roots_in_use(self) -> list[RootRecord]:
        """The epochs that are staged, active or retired."""
        return [r for r in self.roots.values() if r.state not in (EpochState.ABORTED, EpochState.DESTROYED)]

    def list_since(self, time: float) -> Iterator[Facts]:
        """Yields the revisions that were the latest at some moment since `time`, newest first."""
        for facts in reversed(self.history):
            if facts.until < time:
                return
            yield facts

    def lose_cluster(self) -> None:
        """Call it when every node is gone: a new log begins."""
        self._forget_log()
        self.members = {}
        self.roots = {}
        self.active_epoch = 0

    def lose_entries(self) -> None:
        """Records that only a survivor is left. Whatever its log holds is the reference for the new history."""
        self._forget_log()
        self._is_losing = self._is_survivors_first = True

    def _forget_log(self) -> None:
        self.lost_logs += 1
        self._outcomes.clear()
        self.effects.clear()
        self._newest = 0, 0

    def _compare(self, store: LedgerStore, index: int, command: bytes, outcome: bytes) -> None:
        entry, number = self._positions.get(store, (0, 0))  # an entry may have several commands
        position = self._positions[store] = index, number + 1 if entry == index else 0
        if position not in self._outcomes:
            self._outcomes[position] = outcome
            with store.view() as state:
                self._is_losing &= max(state.histories, default=0) <= self.latest.history
                if not self._is_losing and position > self._newest:  # a joining node may replay older ones
                    self._newest = position
                    self._record(decode_command(command), decode_outcome(outcome), state)
        elif self._outcomes[position] != outcome:
            first, own = (_describe(decode_outcome(one)) for one in (self._outcomes[position], outcome))
            self._runtime.breach(
                "ledgers-agree", f"entry {index}: {self._runtime.current.name} {own}, others {first}"
            )

    def _record(self, command: AnyCommand, outcome: Outcome, state: State) -> None:
        runtime = self._runtime
        before = self.latest
        self.time_ms = state.time_ms
        runtime.trace("ledger", type(command).__name__, _describe(outcome))
        if isinstance(command, Mutation) and outcome.replayed:
            runtime.reach("a retried request is replayed")
        elif isinstance(command, Mutation) and outcome.changed:
            request = command.request.request_id
            if request in self.effects:
                runtime.breach(
                    "one-effect", f"{request} took effect at {self.effects[request]} and {state.revision}"
                )
            self.effects[request] = state.revision
        if state.revision != before.revision:
            before.until = runtime.now
            rules = (rule for policy in state.policies.values() for rule in policy.rules if rule.effect == "deny")
            denied = frozenset(key for rule in rules for key in rule.keys)
            keys = dict(sorted(state.keys.items()))
            versions = dict(sorted(state.versions.items()))
            history = max(state.histories, default=before.history)
            facts = Facts(
                state.revision,
                runtime.now,
                keys,
                versions,
                bool(state.roles),
                denied,
                history,
                state.first_version,
            )
            self._check_numbers(facts, command)
            self.history.append(facts)
            self.events += [event for event in state.events if event.revision > before.revision]
            self.members = dict(sorted(state.members.items()))
            selectors = (record.selector for record in state.revocations.values())
            self.revoked_before_ms = {s.principal: s.issued_before_ms for s in selectors if s.issued_before_ms}
            self.roots = dict(sorted(state.roots.items()))
            self.active_epoch = state.active_epoch
        for listener in self.listeners:
            listener(command, outcome, state)

    def _check_numbers(self, facts: Facts, command: AnyCommand) -> None:
        if facts.history != self.latest.history and facts.revision <= max(one.revision for one in self.history):
            self._runtime.breach("histories-differ", f"a history begins at the old revision {facts.revision}")
        for (key_id, number), version in facts.versions.items():
            key = facts.keys[key_id]
            at = key_id, number, key.create_ms if key.transit else 0  # Vault's API frees the name of a key
            if isinstance(command, SaltVersions) or _is_unsalted_again(version, self._materials.get(at, b"")):
                self._materials.pop(at, None)
            if version.check_value and self._materials.setdefault(at, version.check_value) != version.check_value:
                if self._is_survivors_first and _is_set_aside(command, key, version):
                    self._materials[at] = version.check_value
                    self.contested.add((key_id, number))
                    continue
                self._runtime.breach("histories-differ", f"keys/{at[0]}/versions/{at[1]} has other material now")
        self._is_survivors_first = False


def _is_unsalted_again(version: VersionRecord, known: bytes) -> bool:
    """Whether a version has lost its salt, which can happen when a new history gives up changes."""
    return version.confirms_guesses and is_salted(known)


def _is_set_aside(command: AnyCommand, key: KeyRecord, version: VersionRecord) -> bool:
    """Whether the command starts a history, names the version as doubtful, and takes it out of use.

    A survivor keeps its uncommitted entries, so it must do that with the versions that they created.
    """
    if not isinstance(command, StartHistory) or (key.key_id, version.version) not in (command.doubtful or ()):
        return False
    is_replaced = key.primary != version.version or key.requested_ms or version.grade is Grade.IMPORTED
    return bool(is_replaced) and key.staged != version.version


def _describe(outcome: Outcome) -> str:
    about = [
        outcome.key and f"keys/{outcome.key.key_id}",
        outcome.version and f"version {outcome.version.version} {outcome.version.state.name}",
        outcome.root and f"epoch {outcome.root.epoch} {outcome.root.grade.name} held by {outcome.root.confirmed}",
        outcome.member and outcome.member.node_id,
        outcome.replayed and "replayed",
    ]
    return ", ".join(
        str(part) for part in (f"revision {outcome.revision}", outcome.code, outcome.note, *about) if part
    )


def find_activated(state: State) -> RootRecord | None:
    """Returns the root that the ledger's last change has activated, by whichever command."""
    events = takewhile(lambda event: event.revision == state.revision, reversed(state.events))
    return state.active_root() if any(event.type is EventType.ROOT_ACTIVATED for event in events) else None
