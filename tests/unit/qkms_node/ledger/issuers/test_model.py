"""Random commands on issuers and the tokens of their logins, against a model."""

from ledger_models.issuers import IssuersInAnyOrder
from ledgers.ledger_machine import FEW_AND_MANY, run
from qkms_node.ledger import commands as c


@FEW_AND_MANY
def test_issuers_in_any_order(examples):
    run(IssuersInAnyOrder, examples, only_ever=frozenset({c.CreateToken}))
