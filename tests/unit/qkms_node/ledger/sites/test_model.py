"""Random changes of the topology while roots travel, against a model of who shares a site."""

from ledger_models.sites import SitesInAnyOrder
from ledgers.ledger_machine import FEW_AND_MANY, run


@FEW_AND_MANY
def test_sites_in_any_order(examples):
    run(SitesInAnyOrder, examples)
