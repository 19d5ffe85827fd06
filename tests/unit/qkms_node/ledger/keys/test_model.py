"""Random key commands against the simple model of `key_model`: states, version numbers, replays."""

from ledger_models.keys import KeysInAnyOrder
from ledgers.ledger_machine import FEW_AND_MANY, run_alike

KEYS = ("a", "b")


@FEW_AND_MANY
def test_keys_in_any_order(examples: int) -> None:
    run_alike(KeysInAnyOrder, examples)
