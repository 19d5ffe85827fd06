"""The command that changes a KMIP object. `CreateKey` creates one."""

from qkms_node.ledger.command import Mutation
from qkms_node.ledger.facts import Facts, Restore, Room, Safeguard
from qkms_node.ledger.kmip.records import KmipRecord


class ChangeObject(Mutation, frozen=True, tag="change_object"):
    """Replaces the record of an object, unless its key has changed since `expected_revision`.

    `names_checked`: the revision of the ledger in which the proposer found the new names free.
    """

    key_id: str
    record: KmipRecord
    expected_revision: int
    names_checked: int

    def _select_detail(self) -> dict[str, object]:
        return {"restrictions": self.record.restrictions, "is_note": bool(self.request.forget)}

    FACTS = Facts(
        since=9, room=Room.REQUEST, restore=Restore.DEFENCE, safeguard=Safeguard.NONE, detail=_select_detail
    )
