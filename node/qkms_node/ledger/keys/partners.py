"""The rules for a QKD key which a partner has too.

A QKD key may be announced any number of times, and becomes at most one version: `State.partner_keys` keeps its
key_ID for good. From then on the key gets no version that the partner lacks (`safeguards`).
"""

from msgspec import UNSET
from msgspec.structs import replace

from qkms_node.keys.grade import Grade, satisfies
from qkms_node.ledger.commands import DisputePartnerKey, Outcome, StagePartnerVersion
from qkms_node.ledger.history.rules import find_highest_importable
from qkms_node.ledger.keys.conditions import (
    new_version,
    public,
    require_enabled,
    require_grade,
    require_none_staged,
)
from qkms_node.ledger.keys.numbers import next_number
from qkms_node.ledger.keys.records import KeyRecord, VersionRecord
from qkms_node.ledger.keys.staging import add_staged
from qkms_node.ledger.kmip.labels import is_object
from qkms_node.ledger.registry import applies
from qkms_node.ledger.roots.provenance import Provenance, provenance_of, requirements_of
from qkms_node.ledger.roots.records import QBER_UNREPORTED, RootRecord
from qkms_node.ledger.state import Refusal, State

ALGORITHMS = ("AES_256_GCM", "CHACHA20_POLY1305", "HMAC_SHA256")
"""The algorithms that accept any 256 bits as material, and so can use a QKD key."""
DISPUTED = "", 0
"""Stored in `State.partner_keys`, in place of a key id and version, for a QKD key that did not match a ticket.

From then on, that QKD key can be staged only with a matching ticket.
"""


@applies(StagePartnerVersion)
def stage_partner_version(state: State, command: StagePartnerVersion) -> Outcome:
    """Stages the version, unless its QKD key is a version of this key already."""
    partner = command.partner
    if known := find_staged(state, command.key_id, partner.partner_id, partner.qkd_key_id):
        return known
    key = state.key(command.key_id)
    version = plan_version(state, command)
    if version.version > next_number(state, key.key_id):
        key = replace(key, run_starts=(*(key.run_starts or ()), version.version))
    state.partner_keys[partner.qkd_key_id.lower()] = key.key_id, version.version
    key = replace(key, partner_id=partner.partner_id, requested_ms=UNSET)
    return add_staged(state, key, version, command.voters, partner)


@applies(DisputePartnerKey)
def dispute_partner_key(state: State, command: DisputePartnerKey) -> Outcome:
    """Marks a QKD key as DISPUTED. It can still be staged, so that a forged ticket cannot use it up."""
    if command.qkd_key_id.lower() in state.partner_keys:
        return Outcome(state.revision, note="already known")
    state.partner_keys[command.qkd_key_id.lower()] = DISPUTED
    return Outcome(state.revision + 1, changed=True)


def find_staged(state: State, key_id: str, partner_id: str, qkd_key_id: str) -> Outcome | None:
    """The version that a QKD key has become, or None if it is unused. Refuses if it was used for anything else."""
    key = state.key(key_id)
    if qkd_key_id in state.qkd_key_epochs or qkd_key_id.lower() in state.qkd_key_epochs:
        raise Refusal("TICKET_REJECTED", f"QKD key {qkd_key_id} belongs to a root of this cluster")
    place = state.partner_keys.get(qkd_key_id.lower())
    if place is None or place == DISPUTED:
        return None
    version = state.versions.get(place) if place[0] == key_id else None
    if version is None or version.partner is None or version.partner.partner_id != partner_id:
        raise Refusal("TICKET_REJECTED", f"QKD key {qkd_key_id} was used for another key or partner already")
    return Outcome(state.revision, note="already staged", key=key, version=public(version))


def plan_version(state: State, command: StagePartnerVersion) -> VersionRecord:
    """Returns the record that the command adds, or refuses. Changes nothing."""
    key = state.key(command.key_id)
    partner_id = command.partner.partner_id
    name = f"keys/{key.key_id}"
    number = next_number(state, key.key_id)
    _require_shareable(key, partner_id)
    require_enabled(key)
    if command.numbered_here and state.partner_keys.get(command.partner.qkd_key_id.lower()) == DISPUTED:
        raise Refusal(
            "TICKET_REJECTED",
            f"QKD key {command.partner.qkd_key_id} did not match an earlier ticket, so the partner may have a "
            "different key; give the partner's whole ticket, or let the partner abort and draw again",
        )
    if not command.numbered_here:
        _require_free(state, key, command.new.version, number)
        number = command.new.version
    require_none_staged(key)
    version = new_version(state, name, command.new, number, 0, requirements_of(key))
    grade = choose_grade(state.active_root())
    if key.required_grade in (Grade.PQC, Grade.QKD_PQC):
        required = Grade(key.required_grade).name
        raise Refusal(
            "GRADE_TOO_LOW",
            f"{name} requires grade {required}, but a partner's version rests on QKD alone; use another key",
            grade=grade.name,
            required=required,
        )
    require_grade(name, grade, key.required_grade)
    link = Provenance(command.relayed, command.qber)
    _require_link(key, partner_id, link)
    seen = provenance_of(state, version).with_more(link)
    return replace(version, grade=grade, relayed=seen.relayed, qber=seen.qber)


def choose_grade(root: RootRecord) -> Grade:
    """The grade of a partner's version. Its wrapped form is only as strong as the root."""
    return Grade.QKD if satisfies(root.grade, Grade.QKD) else Grade.IMPORTED


def _require_shareable(key: KeyRecord, partner_id: str) -> None:
    name = f"keys/{key.key_id}"
    if key.algorithm not in ALGORITHMS:
        raise Refusal(
            "ALGORITHM_UNSUITABLE",
            f"{name} has algorithm {key.algorithm}; a QKD key can serve as {', '.join(ALGORITHMS)}",
            algorithm=key.algorithm,
            operation="share with a partner",
        )
    if key.transit or is_object(key):
        problem = "was created through Vault's API or KMIP; create a key with `qkms keys create --no-version`"
    elif key.partner_id and key.partner_id != partner_id:
        problem = f"is shared with the partner {key.partner_id}; use another key for {partner_id}"
    elif key.rotation_period_ms or key.prefer_qkd:
        problem = "rotates by itself; turn off its rotation period and prefer_qkd with `qkms keys update`"
    else:
        return
    raise Refusal("ILLEGAL_TRANSITION", f"{name} {problem}")


def _require_free(state: State, key: KeyRecord, number: int, lowest: int) -> None:
    if number < lowest:
        cause = (
            "or this cluster was restored since" if number < state.first_version else "or both sides have drawn"
        )
        first = f"abort version {number} here too, " if key.staged == number else ""
        raise Refusal(
            "TICKET_REJECTED",
            f"the ticket is for version {number}, but the next version of keys/{key.key_id} is {lowest}: it is "
            f"late, {cause}; if the partner still has that version staged, let it abort that; "
            f"then {first}stage one here without a ticket, and send it ours",
            version=number,
            next_version=lowest,
        )
    if number > max(lowest, limit := find_highest_importable(state)):
        raise Refusal("TICKET_REJECTED", f"the ticket is for version {number}, above the limit of {limit}")


def _require_link(key: KeyRecord, partner_id: str, link: Provenance) -> None:
    demands = requirements_of(key)
    name = f"keys/{key.key_id}"
    if demands.refuse_relays and link.relayed:
        raise Refusal("RELAYS_REFUSED", f"{name} refuses relays, and the QKD key for {partner_id} has passed one")
    if demands.exceeded(link):
        found = "is not reported" if link.qber == QBER_UNREPORTED else f"was {link.qber:.2%}"
        raise Refusal(
            "QBER_TOO_HIGH",
            f"{name} allows a QBER of {key.max_qber:.2%} at most, and that of the link to {partner_id} {found}",
            max_qber=key.max_qber,
        )
