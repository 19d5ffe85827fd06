"""Loads a command when it is used: `qkms --help` needs none of them, and most load gRPC and its messages."""

from collections.abc import Iterator, MutableMapping
from dataclasses import dataclass
from importlib import import_module

import click


@dataclass(frozen=True)
class Place:
    """Where a command is, below `qkms_client.cli.commands`, and what the list of commands says about it."""

    module: str
    function: str
    summary: str


class Commands(MutableMapping[str, click.Command]):
    """Commands by name, each loaded when it is first looked up."""

    def __init__(self, places: dict[str, Place]) -> None:
        self.places = places
        self._loaded: dict[str, click.Command] = {}

    def __getitem__(self, name: str) -> click.Command:
        if name not in self._loaded:
            place = self.places[name]
            self._loaded[name] = getattr(import_module(f"qkms_client.cli.commands.{place.module}"), place.function)
        return self._loaded[name]

    def __setitem__(self, name: str, command: click.Command) -> None:
        self._loaded[name] = command

    def __delitem__(self, name: str) -> None:
        raise TypeError("commands are not removed")

    def __iter__(self) -> Iterator[str]:
        return iter(self.places)

    def __len__(self) -> int:
        return len(self.places)


def list_of(places: dict[str, Place], formatter: click.HelpFormatter) -> None:
    """Writes the list of commands, as click does, without loading any."""
    width = formatter.width - 6 - max(len(name) for name in places)
    stubs = {name: click.Command(name, help=place.summary) for name, place in sorted(places.items())}
    with formatter.section("Commands"):
        formatter.write_dl([(name, stub.get_short_help_str(width)) for name, stub in stubs.items()])
