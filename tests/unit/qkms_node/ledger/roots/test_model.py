"""Random commands on root epochs, envelopes, recovery and rewrapping, against a simple model."""

from ledger_models.roots import RootsInAnyOrder
from ledgers.ledger_machine import FEW_AND_MANY, run
from qkms_node.ledger import commands as c


@FEW_AND_MANY
def test_roots_in_any_order(examples: int) -> None:
    never_refused = frozenset({c.RegisterNode, c.RefuseRoot, c.ForgetEpochs, c.WrapToRecovery, c.AdvanceTime})
    run(RootsInAnyOrder, examples, only_ever=never_refused)
