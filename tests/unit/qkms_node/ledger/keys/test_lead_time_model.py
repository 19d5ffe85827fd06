"""Operators, voters and leaders act on a key with a lead time in any order; leaders' commands may arrive late."""

from ledger_models.lead_time import RotationsWithLeadTime
from ledgers.ledger_machine import FEW_AND_MANY, run_alike


@FEW_AND_MANY
def test_rotations_with_lead_time(examples):
    run_alike(RotationsWithLeadTime, examples)
