"""Loads a command when it is used: `qkms --help` needs none of them, and most load gRPC and its messages."""

from collections.abc import Iterator, MutableMapping
from dataclasses import dataclass
from importlib import import_module

import click


@dataclass(frozen=True)
class LazyCommand:
    """Where a command is, below `qkms_client.cli.commands`, and what the list of commands says about it."""

    module: str
    function: str
    summary: str


class LazyCommands(MutableMapping[str, click.Command]):
    """Commands by name, each loaded when it is first looked up."""

    def __init__(self, entries: dict[str, LazyCommand]) -> None:
        self.entries = entries
        self._loaded: dict[str, click.Command] = {}

    def __getitem__(self, name: str) -> click.Command:
        if name not in self._loaded:
            entry = self.entries[name]
            self._loaded[name] = getattr(import_module(f"qkms_client.cli.commands.{entry.module}"), entry.function)
        return self._loaded[name]

    def __setitem__(self, name: str, command: click.Command) -> None:
        self._loaded[name] = command

    def __delitem__(self, name: str) -> None:
        raise TypeError("commands are not removed")

    def __iter__(self) -> Iterator[str]:
        return iter(self.entries)

    def __len__(self) -> int:
        return len(self.entries)


def write_command_list(entries: dict[str, LazyCommand], formatter: click.HelpFormatter) -> None:
    """Writes the list of commands, as click does, without loading any."""
    width = formatter.width - 6 - max(len(name) for name in entries)
    stubs = {name: click.Command(name, help=entry.summary) for name, entry in sorted(entries.items())}
    with formatter.section("Commands"):
        formatter.write_dl([(name, stub.get_short_help_str(width)) for name, stub in stubs.items()])
