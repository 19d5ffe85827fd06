"""Random losses and recoveries, also from one copy again and again: no revision or version number comes twice."""

from ledger_models.histories import HistoriesInAnyOrder
from ledgers.ledger_machine import FEW_AND_MANY, run


@FEW_AND_MANY
def test_histories_in_any_order(examples):
    run(HistoriesInAnyOrder, examples, only_ever=HistoriesInAnyOrder.COMMANDS)
