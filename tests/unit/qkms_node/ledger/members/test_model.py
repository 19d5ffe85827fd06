"""Random commands on members, join tokens and leadership transfers, against a simple model."""

from ledger_models.members import MembersInAnyOrder
from ledgers.ledger_machine import FEW_AND_MANY, run
from qkms_node.ledger import commands as c


@FEW_AND_MANY
def test_members_in_any_order(examples: int) -> None:
    never_refused = frozenset({c.BootstrapMembers, c.SettleHandover, c.AdvanceTime, c.RaiseVersion})
    run(MembersInAnyOrder, examples, only_ever=never_refused)
