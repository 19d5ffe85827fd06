"""--profile, --timeout and --json work before and after a command; the nearest one wins."""

import itertools
from collections.abc import Iterator
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from qkms_client.agent import main as agent
from qkms_client.cli import options
from qkms_client.cli.main import main
from qkms_client.cli.options import Settings

COMMANDS = ("in front", "between", "behind")


@pytest.fixture
def heard() -> tuple[click.Group, list[Settings]]:
    """A command in two nested groups, and the settings that it received."""
    given: list[Settings] = []

    @click.group()
    @options.global_options
    def outer() -> None: ...

    @outer.group()
    @options.global_options
    def inner() -> None: ...

    @inner.command()
    @options.common
    def command(settings: Settings) -> None:
        given.append(settings)

    return outer, given


@pytest.mark.parametrize("places", [p for n in range(4) for p in itertools.combinations(COMMANDS, n)])
def test_the_nearest_option_wins(heard: tuple[click.Group, list[Settings]], places: tuple[str, ...]) -> None:
    outer, given = heard
    words: list[str] = []
    for number, (entry, name) in enumerate(zip(COMMANDS, ("inner", "command", ""), strict=True), start=1):
        if entry in places:
            words += ["--profile", entry, "--timeout", str(number), "--json"]
        words += [name] if name else []
    done = CliRunner().invoke(outer, words, catch_exceptions=False)
    assert done.exit_code == 0, done.output
    nearest = places[-1] if places else None
    if nearest is None:
        assert given == [Settings(None, None, False)]
    else:
        assert given == [Settings(Path(nearest), COMMANDS.index(nearest) + 1.0, True)]


def test_each_option_is_checked_separately(heard: tuple[click.Group, list[Settings]]) -> None:
    outer, given = heard
    for words in (
        ["--json", "--profile", "far", "inner", "--timeout", "2", "command", "--profile", "near"],
        ["inner", "command"],
    ):
        assert CliRunner().invoke(outer, words).exit_code == 0
    assert given == [Settings(Path("near"), 2.0, True), Settings(None, None, False)]


def commands_of(group: click.Group, *path: str) -> Iterator[tuple[tuple[str, ...], click.Command]]:
    """Yields every command and group below this one, with its path."""
    for name, command in group.commands.items():
        yield (*path, name), command
        if isinstance(command, click.Group):
            yield from commands_of(command, *path, name)


@pytest.mark.parametrize(
    ("program", "common"),
    [(main, {"--profile", "--timeout", "--json"}), (agent.main, {"--profile", "--json"})],
    ids=["qkms", "qkms-agent"],
)
def test_every_command_and_group_accepts_the_common_options(program: click.Group, common: set[str]) -> None:
    for path, command in [((), program), *commands_of(program)]:
        if path in (("dev",), ("docs",)):  # these call no cluster
            continue
        assert common <= {name for option in command.params for name in option.opts}, path


def test_common_options_before_a_command_take_effect(tmp_path: Path) -> None:
    profile = str(tmp_path / "no-such.toml")
    for words in (["status"], ["keys", "list"], ["links"], ["links", "alarms"], ["audit", "head"]):
        for entry in range(len(words) + 1):
            done = CliRunner().invoke(main, [*words[:entry], "--profile", profile, *words[entry:]])
            assert (done.exit_code, "no-such.toml" in done.stderr) == (2, True), (words, entry, done.output)


def test_node_option_before_a_subcommand_of_links_counts() -> None:
    links = main.commands["links"]
    with links.make_context("links", ["--node", "node-2", "alarms"]) as front:
        alarms = links.commands["alarms"]
        with alarms.make_context("alarms", [], parent=front) as behind:
            assert behind.params["node"] == "node-2"


def test_an_agents_options_override_the_environment(tmp_path: Path) -> None:
    words = ["--profile", str(tmp_path / "typed.toml"), "file", "--tunnel", "t", "--peer-agent", "b", "key"]
    done = CliRunner().invoke(agent.main, words, env={"QKMS_PROFILE": str(tmp_path / "environment.toml")})
    assert done.exit_code == 2
    assert "typed.toml" in done.stderr
