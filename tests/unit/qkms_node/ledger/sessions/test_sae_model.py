"""Random draws and collections of SAE keys: each slave gets a key once, and the last collection erases it."""

from ledger_models.sae_keys import SaeKeysInAnyOrder
from ledgers.ledger_machine import FEW_AND_MANY, run
from qkms_node.ledger import commands as c


@FEW_AND_MANY
def test_sae_keys_in_any_order(examples: int) -> None:
    run(SaeKeysInAnyOrder, examples, only_ever=frozenset({c.AdvanceTime}))
