"""Every command of the ledger is covered by a randomised test against a model."""

from tests.unit.qkms_node.ledger.access.test_model import AccessInAnyOrder
from tests.unit.qkms_node.ledger.backups.test_model import BackupsInAnyOrder
from tests.unit.qkms_node.ledger.certificates.test_model import CertificatesInAnyOrder
from tests.unit.qkms_node.ledger.history.test_model import HistoriesInAnyOrder
from tests.unit.qkms_node.ledger.issuers.test_model import IssuersInAnyOrder
from tests.unit.qkms_node.ledger.keys.test_importing import ImportsInAnyOrder
from tests.unit.qkms_node.ledger.keys.test_lead_time_model import RotationsWithLeadTime
from tests.unit.qkms_node.ledger.keys.test_model import KeysInAnyOrder
from tests.unit.qkms_node.ledger.keys.test_partners import TicketsInAnyOrder
from tests.unit.qkms_node.ledger.keys.test_recovering import RecoveriesInAnyOrder
from tests.unit.qkms_node.ledger.keys.test_salting import SaltsInAnyOrder
from tests.unit.qkms_node.ledger.keys.test_transit_model import TransitInAnyOrder
from tests.unit.qkms_node.ledger.kmip.test_model import ObjectsInAnyOrder
from tests.unit.qkms_node.ledger.members.test_model import MembersInAnyOrder
from tests.unit.qkms_node.ledger.roots.test_exposure import ExposuresInAnyOrder
from tests.unit.qkms_node.ledger.roots.test_model import RootsInAnyOrder
from tests.unit.qkms_node.ledger.roots.test_restore_model import RestoresInAnyOrder
from tests.unit.qkms_node.ledger.sessions.test_sae_model import SaeKeysInAnyOrder
from tests.unit.qkms_node.ledger.sites.test_model import SitesInAnyOrder

from qkms_node.ledger.commands import COMMANDS

MACHINES = (
    AccessInAnyOrder,
    BackupsInAnyOrder,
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
