"""Certificates are issued, renewed, reported and revoked in any order, and a model says which are valid."""

from ledger_models.certificates import CertificatesInAnyOrder
from ledgers.ledger_machine import FEW_AND_MANY, run
from qkms_node.ledger import commands as c


@FEW_AND_MANY
def test_certificates_in_any_order(examples):
    run(CertificatesInAnyOrder, examples, only_ever=CertificatesInAnyOrder.COMMANDS - {c.CreateToken})
