"""Every command of the ledger is covered by a randomised test against a model."""

from ledger_models.access import AccessInAnyOrder
from ledger_models.backups import BackupsInAnyOrder
from ledger_models.certificates import CertificatesInAnyOrder
from ledger_models.erasures import ErasuresInAnyOrder
from ledger_models.exposures import ExposuresInAnyOrder
from ledger_models.histories import HistoriesInAnyOrder
from ledger_models.imports import ImportsInAnyOrder
from ledger_models.issuers import IssuersInAnyOrder
from ledger_models.keys import KeysInAnyOrder
from ledger_models.kmip_objects import ObjectsInAnyOrder
from ledger_models.lead_time import RotationsWithLeadTime
from ledger_models.members import MembersInAnyOrder
from ledger_models.partners import TicketsInAnyOrder
from ledger_models.recoveries import RecoveriesInAnyOrder
from ledger_models.restores import RestoresInAnyOrder
from ledger_models.roots import RootsInAnyOrder
from ledger_models.sae_keys import SaeKeysInAnyOrder
from ledger_models.salts import SaltsInAnyOrder
from ledger_models.sites import SitesInAnyOrder
from ledger_models.transit import TransitInAnyOrder
from qkms_node.ledger.commands import COMMANDS

MACHINES = (
    AccessInAnyOrder,
    BackupsInAnyOrder,
    ErasuresInAnyOrder,
    ExposuresInAnyOrder,
    HistoriesInAnyOrder,
    CertificatesInAnyOrder,
    ImportsInAnyOrder,
    IssuersInAnyOrder,
    KeysInAnyOrder,
    MembersInAnyOrder,
    ObjectsInAnyOrder,
    RecoveriesInAnyOrder,
    RestoresInAnyOrder,
    RootsInAnyOrder,
    RotationsWithLeadTime,
    SaeKeysInAnyOrder,
    SaltsInAnyOrder,
    SitesInAnyOrder,
    TicketsInAnyOrder,
    TransitInAnyOrder,
)


def test_every_command_is_covered_by_a_model() -> None:
    given = frozenset[type]().union(*(machine.COMMANDS for machine in MACHINES))
    every = frozenset(COMMANDS)
    assert every - given == set(), "commands without a model: add them to a state machine"
    assert given - every == set(), "commands that the ledger does not have"
