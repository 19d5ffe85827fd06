"""`show`, `get` and `list` lead to the closest command, and --help does not grow."""

import click
import pytest
from click.testing import CliRunner

from one_node.operator_commands import qkms as qkms
from one_node.operator_commands import server as server
from qkms.cli.verbs import VerbGroup
from qkms_client.cli.main import main


def read_help(line):
    return CliRunner().invoke(main, [*line.split(), "--help"]).output


def test_every_group_has_the_rule():
    assert {type(each) for each in main.commands.values() if isinstance(each, click.Group)} == {VerbGroup}


@pytest.mark.parametrize(
    ("guess", "meant"),
    [
        ("keys show", "keys get"),
        ("root get", "root show"),
        ("root list", "root show"),
        ("cluster list", "cluster members"),
        ("cluster --profile list list", "cluster members"),
        ("audit list", "audit query"),
        ("sites --json list", "sites"),
    ],
)
def test_a_guess_leads_to_the_real_command(guess, meant):
    assert read_help(guess).startswith(f"Usage: qkms {meant} [OPTIONS]")
    assert f"\n  {guess.split()[-1]} " not in read_help(guess.split()[0])


def test_a_group_with_nothing_to_show_refuses():
    assert "No such command 'list'" in read_help("backup list")


@pytest.mark.node
def test_a_guess_has_the_results_and_checks_of_the_real_command(qkms):
    qkms("keys", "create", "show")
    assert qkms("keys", "show", "show").stdout == qkms("keys", "get", "show").stdout
    for group in ("cluster", "links"):
        assert "--node is empty" in qkms(group, "list", "--node", "", code=2).stderr


def test_the_help_has_examples_and_commands_before_special_cases():
    text = read_help("")
    assert text.index("Examples:") < text.index("Manage keys:") < text.index("An empty value")
