"""Imports a command only when it is used, so that a program starts quickly."""

from collections.abc import Iterator, Mapping, MutableMapping
from typing import NamedTuple

import click

from qkms.cli.loading import load_module


class LazyCommand(NamedTuple):
    """Where a command is defined, and its line in the program's --help."""

    module: str
    attribute: str
    summary: str


class LazyCommands(MutableMapping[str, click.Command]):
    """A replacement for `click.Group.commands`. The modules are in `package`."""

    def __init__(self, package: str, commands: Mapping[str, LazyCommand]) -> None:
        self._package = package
        self._commands: dict[str, LazyCommand | click.Command] = dict(commands)

    def __getitem__(self, name: str) -> click.Command:
        entry = self._commands[name]
        if isinstance(entry, click.Command):
            return entry
        command: click.Command = getattr(load_module(f"{self._package}.{entry.module}"), entry.attribute)
        return command

    def __setitem__(self, name: str, command: click.Command) -> None:
        self._commands[name] = command

    def __delitem__(self, name: str) -> None:
        del self._commands[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._commands)

    def __len__(self) -> int:
        return len(self._commands)


def format_summaries(commands: Mapping[str, LazyCommand], formatter: click.HelpFormatter) -> None:
    """Writes the list of commands for --help without importing them."""
    with formatter.section("Commands"):
        formatter.write_dl([(name, command.summary) for name, command in commands.items()])
