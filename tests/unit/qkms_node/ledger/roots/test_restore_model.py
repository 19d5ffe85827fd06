"""Random restores of complete, damaged and rootless backups: a backup takes effect completely or not at all."""

from hypothesis import strategies as st

from ledger_models.restores import RestoresInAnyOrder
from ledgers.ledger_machine import FEW_AND_MANY, run
from qkms_node.ledger import commands as c

rarely = st.sampled_from((False, False, True))


@FEW_AND_MANY
def test_restores_in_any_order(examples: int) -> None:
    run(RestoresInAnyOrder, examples, only_ever=frozenset({c.AdvanceTime}))
