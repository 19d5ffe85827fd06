"""Chooses the leader's next step for a key whose rotation is due, and builds its command. Pure.

Without a lead time, one step rotates the key. With one, the leader stages, validates and activates the next
version, or aborts it; `ledger.keys.lead_time` says when. A version that an operator has staged is left to them.
"""

from dataclasses import dataclass
from enum import Enum

from qkms_node.keys.grade import Grade, satisfies
from qkms_node.ledger.commands import (
    AbortVersion,
    ActivateVersion,
    Mutation,
    NewVersion,
    Request,
    RotateKey,
    StageVersion,
    ValidateVersion,
)
from qkms_node.ledger.keys.lead_time import STOPPED, get_lead_ms
from qkms_node.ledger.keys.protection import is_fixed
from qkms_node.ledger.keys.records import KeyRecord
from qkms_node.ledger.keys.staging import count_needed, is_to_be_activated, is_to_be_staged
from qkms_node.ledger.keys.usage import require_demands_met
from qkms_node.ledger.roots.restore import awaits_new_root
from qkms_node.ledger.state import Refusal, State
from qkms_node.service.ledger.proposer import make_request

PRINCIPAL = "qkms:rotation"
METHOD = "rotation by period"
QKD_PRINCIPAL = "qkms:qkd-resumed"
QKD_METHOD = "rotation for QKD"


class Action(Enum):
    """What the leader does next; the value is the event in its log."""

    ROTATE = "key.rotated"
    STAGE = "key.next_version_staged"
    VALIDATE = "key.next_version_published"
    ACTIVATE = "key.next_version_activated"
    ABORT = "key.next_version_aborted"


@dataclass(frozen=True)
class Due:
    """A step of a rotation that is due.

    Attributes:
        due_ms: Since when the rotation is due; 0 if it is due only because the primary version lacks QKD.
        reason: Why the version is aborted, if the action is ABORT.
    """

    key: KeyRecord
    due_ms: int
    action: Action = Action.ROTATE
    reason: str = ""

    @property
    def for_qkd(self) -> bool:
        """Whether QKD is the only reason."""
        return not self.due_ms

    @property
    def request(self) -> Request:
        """Identifies the rotation of this key version for this reason.

        Not a UUID, unlike the request ids of callers, so that no caller can use the id first.
        """
        content = f"{self.key.key_id}/{self.key.primary}/{self.due_ms or 'qkd'}"
        if self.key.transit:  # another key may have had its id
            content += f"/{self.key.create_ms}"
        if self.action is not Action.ROTATE:
            content += f"/{self.action.name.lower()}/{self.key.version_count}"
        principal, method = (QKD_PRINCIPAL, QKD_METHOD) if self.for_qkd else (PRINCIPAL, METHOD)
        return make_request(f"{principal}/{content}", principal, method, content.encode())

    def build_command(self, new: NewVersion | None, voters: tuple[str, ...]) -> Mutation:
        """`new`: the material for ROTATE and STAGE."""
        key = self.key
        request = self.request
        match self.action:
            case Action.VALIDATE:
                return ValidateVersion(request, key.key_id, key.staged)
            case Action.ACTIVATE:
                return ActivateVersion(request, key.key_id, key.staged, key.primary, automatic=True)
            case Action.ABORT:
                return AbortVersion(request, key.key_id, key.staged, self.reason, automatic=True)
        assert new is not None
        if self.action is Action.STAGE:
            return StageVersion(request, key.key_id, new, voters, automatic=True)
        return RotateKey(request, key.key_id, key.primary, new, self.due_ms, self.for_qkd)


def choose_step(state: State, key: KeyRecord, due_ms: int, now_ms: int) -> Due | None:
    """The step that can be taken now; None if the key has to wait. `due_ms`: as in Due."""
    if key.staged_automatically:
        return _choose_for_staged(state, key, due_ms)
    root = state.roots.get(state.active_epoch)
    required = Grade(key.required_grade) if key.required_grade else None
    if key.staged or not is_in_use(state, key) or root is None or not satisfies(root.grade, required):
        return None
    if awaits_new_root(state):  # the backup's root has been outside the cluster, and may be below the policy
        return None
    if not get_lead_ms(state, key):
        return Due(key, due_ms)
    return Due(key, due_ms, Action.STAGE) if is_to_be_staged(state, key, now_ms) else None


def is_in_use(state: State, key: KeyRecord) -> bool:
    """Whether the cluster may rotate a key automatically.

    It may not if an operator has stopped the key or its primary version, because a rotation would undo that. Nor
    may it rotate a KMIP object, although one may still have a schedule from an earlier release.
    """
    return not (key.disabled or is_fixed(key) or state.versions[key.key_id, key.primary].state in STOPPED)


def _choose_for_staged(state: State, key: KeyRecord, due_ms: int) -> Due | None:
    """The next step for a version that the cluster has staged."""
    version = state.versions[key.key_id, key.staged]
    assert version.staging is not None
    if not key.next_rotation_ms or is_fixed(key):
        return Due(key, due_ms, Action.ABORT, "the key is no longer to be rotated")
    try:
        require_demands_met(state, key, version)
    except Refusal as refusal:
        return Due(key, due_ms, Action.ABORT, f"does not meet the key's requirements: {refusal.code}")
    if version.staging.validate_ms:
        return Due(key, due_ms, Action.ACTIVATE) if is_to_be_activated(state, key) else None
    confirmed = version.staging.confirmed.keys()
    needed = count_needed(state, version.staging)
    if len(confirmed) >= needed:
        return Due(key, due_ms, Action.VALIDATE)
    remaining = {node for node in version.staging.voters if node in state.members or not state.members}
    if len(confirmed | remaining) < needed or (key.key_id, key.staged) not in state.unconfirmed:
        return Due(key, due_ms, Action.ABORT, "too few of its voters can still confirm it")
    return None
