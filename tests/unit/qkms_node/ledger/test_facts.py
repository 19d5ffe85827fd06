"""Every command declares its facts, and they agree with its type and with the code that relies on them."""

import subprocess
import sys

import pytest

from qkms_client.backups.audit_tail import WITHDRAWALS
from qkms_node.ledger.commands import COMMANDS, ClientCommand, Mutation, select_methods
from qkms_node.ledger.facts import Restore, Room, Safeguard
from qkms_node.ledger.members.cluster_version import SUPPORTED
from qkms_node.service.restore.replay.run import is_relevant

NEW_COMMAND = """
from qkms_node.ledger.command import Mutation
class Undeclared(Mutation, frozen=True, tag="undeclared"): ...
import qkms_node.ledger.commands
"""


def test_a_command_without_facts_cannot_be_imported():
    done = subprocess.run([sys.executable, "-c", NEW_COMMAND], capture_output=True, text=True, check=False)
    assert "TypeError: the command Undeclared must declare its FACTS" in done.stderr


@pytest.mark.parametrize("command", COMMANDS, ids=lambda command: command.__name__)
def test_facts_fit_their_command(command):
    facts = command.FACTS
    fields = set(command.__struct_fields__)
    assert 1 <= facts.since <= SUPPORTED
    assert issubclass(command, Mutation) == (facts.room not in (Room.NONE, Room.SCHEDULED))
    assert issubclass(command, ClientCommand) or facts.room is Room.NONE
    assert facts.safeguard is Safeguard.NONE or hasattr(command, "key_id")
    assert callable(facts.detail) or set(facts.detail) <= fields
    assert is_relevant(command.__struct_config__.tag) == (facts.restore not in (Restore.IGNORED, Restore.LISTED))


def test_the_client_names_given_up_records_that_may_have_kept_somebody_out():
    """The client cannot import the ledger, so it recognizes them by the beginning of their names."""
    methods = select_methods(Restore.DEFENCE, Restore.MAY_RESTRICT)
    assert [method for method in methods if not method.startswith(WITHDRAWALS)] == []
