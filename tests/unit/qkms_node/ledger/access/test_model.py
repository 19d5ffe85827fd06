"""Random commands on access rules, tokens, sessions and audit keys, against a model of dicts."""

from ledger_models.access import AccessInAnyOrder
from ledgers.ledger_machine import FEW_AND_MANY, run
from qkms_node.ledger import commands as c


@FEW_AND_MANY
def test_access_in_any_order(examples: int) -> None:
    """This machine has many commands, so it needs more runs until each has taken effect."""
    run(AccessInAnyOrder, 3 * examples, only_ever=frozenset({c.RegisterAuditKey, c.AdvanceTime}))
