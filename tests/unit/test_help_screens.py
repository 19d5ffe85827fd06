"""The commands fit a terminal of 80 columns, and accept names as the manual spells them."""

import click
import pytest
from click import testing

from qkms.cli import tables
from qkms.cli.parameters import Name
from qkms.pki.development import DevelopmentPki, Identity
from qkms_client.cli.commands.access import cert
from runbooks.documented_commands import GROUPS, problem_of

PROGRAMS = [name for name in GROUPS if name != "qkms-chaos"]


def walk(command, *path):
    yield path, command
    for name in getattr(command, "commands", ()):
        yield from walk(command.commands[name], *path, name)


@pytest.mark.parametrize("program", GROUPS)
def test_no_line_of_help_is_too_long_or_cut_off(program):
    for path, _ in walk(GROUPS[program]):
        text = testing.CliRunner().invoke(GROUPS[program], [*path, "--help"], terminal_width=78).output
        assert max(map(len, text.splitlines())) <= 80, path
        assert "...\n" not in text.partition("\nCommands:")[2], path


@pytest.mark.parametrize("program", PROGRAMS)
def test_every_choice_is_accepted_in_other_spellings(program):
    for path, command in walk(GROUPS[program]):
        kinds = (kind for param in command.params for kind in getattr(param.type, "types", [param.type]))
        for kind in (each for each in kinds if isinstance(each, click.Choice)):
            assert isinstance(kind, Name), path
            for choice in kind.choices:
                name = getattr(choice, "name", choice)
                for spelling in (choice, name.upper().replace("_", "-"), name.lower().replace("-", "_")):
                    assert kind.convert(spelling, None, None) == choice


@pytest.mark.parametrize(
    ("line", "is_valid"),
    [
        ("keys create a --algorithm ML-DSA-65 --required-grade QKD+PQC", True),
        ("keys create a --algorithm ChaCha20-Poly1305 --required-grade QKD_PQC", True),
        ("keys get a --consistency STALE_OK", True),
        ("keys create a --algorithm ML-DSA", False),
        ("keys create a --algorithm=-", False),
    ],
)
def test_only_case_and_punctuation_may_differ(line, is_valid):
    assert (not problem_of(["qkms", *line.split()])) == is_valid


@pytest.mark.parametrize("is_terminal", [True, False])
def test_cert_list_has_one_line_for_each_member(is_terminal, tmp_path, monkeypatch):
    node = DevelopmentPki(tmp_path).issue(Identity("node", "west-1"))
    row = cert._describe("10.0.0.1:9201", node.certificate.read_bytes())
    monkeypatch.setattr(cert, "_in_use", lambda _: [row])
    monkeypatch.setattr(testing._NamedTextIOWrapper, "isatty", lambda _: is_terminal)
    monkeypatch.setattr(tables, "measure_terminal", lambda: 80)
    heading, line = testing.CliRunner().invoke(GROUPS["qkms"], ["cert", "list"]).stdout.splitlines()
    assert "/node/west-1" in line
    assert heading.endswith("CA")
    assert ("FILE" in heading) != is_terminal
