"""The rule that changes a KMIP object."""

from qkms_node.ledger.commands import ChangeObject, Outcome
from qkms_node.ledger.keys.conditions import require_revision
from qkms_node.ledger.kmip.objects import list_names, require_names_checked, store_record
from qkms_node.ledger.registry import applies
from qkms_node.ledger.state import State


@applies(ChangeObject)
def change_object(state: State, command: ChangeObject) -> Outcome:
    """Replaces an object's KMIP record.

    The outcome does not contain the key, which would take up space for the day that the ledger remembers it.
    """
    key = state.key(command.key_id)
    require_revision(key, command.expected_revision)
    held = list_names(key)
    added = [name for name in command.record.names if name.value not in held]
    require_names_checked(state, added, command.names_checked)
    store_record(state, key, command.record)
    return Outcome(state.revision + 1, changed=True)
