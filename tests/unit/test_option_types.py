"""Every duration and file name of every program goes through the shared readers."""

import re
from typing import Any, NamedTuple

import click
import pytest

from qkms.cli.parameters import DiskPath, Duration
from qkms.durations import UNIT_SECONDS
from qkms_client.cli.asking.periods import DAY_S, Period
from qkms_client.cli.options import ConsistencyType, FileName
from runbooks.documented_commands import GROUPS

TIME_WORDS = re.compile(
    r"\b(seconds|minutes|hours|days|ms|ttl|timeout|period|interval|grace|lifetime|duration|delay|how long)\b", re.I
)
FILE_WORDS = re.compile(r"\b(file|paths?|dir|folder|socket|out)\b", re.I)
OTHER_FLOATS = {"--max-qber", "--km", "--eve", "--signal-share", "--decoy-share", "--key-basis"}
BARE_UNITS = {"--days": "d", "--keep-days": "d", "--minutes": "m"}


class Option(NamedTuple):
    command: str
    name: str
    type: Any
    metavar: Any
    help: Any

    def __repr__(self):
        return f"{self.command} {self.name}"


def walk(command, path):
    for param in command.params:
        if not getattr(param, "is_flag", False) and not isinstance(param.type, click.Choice):
            kind = param.type.types[-1] if isinstance(param.type, click.Tuple) else param.type
            yield Option(path, param.opts[-1], kind, param.metavar, getattr(param, "help", ""))
    for name in getattr(command, "commands", ()):
        yield from walk(command.commands[name], f"{path} {name}")


OPTIONS = [option for name, program in GROUPS.items() for option in walk(program, name)]
DURATIONS = [option for option in OPTIONS if isinstance(option.type, Duration)]


def looks_like_duration(option):
    if option.type is float or isinstance(option.type, click.types.FloatParamType):
        return option.name not in OTHER_FLOATS
    is_integer = option.type is int or isinstance(option.type, click.types.IntParamType)
    return TIME_WORDS.search(f"{option.name} {option.metavar} {option.help if is_integer else ''}")


def looks_like_file(option):
    is_path = isinstance(option.type, click.Path | click.File) or getattr(option.type, "__name__", "") == "Path"
    return is_path or FILE_WORDS.search(f"{option.name} {option.metavar}")


def handles_dash(option):
    """In the servers' programs, a name for `read_input` is a plain string."""
    is_input = option.type is click.STRING and option.command.startswith(("qkms-node", "qkms-kme"))
    return is_input or isinstance(option.type, FileName | DiskPath) or getattr(option.type, "allow_dash", False)


def test_walk_reaches_every_program():
    programs = {option.command.split()[0] for option in DURATIONS}
    assert programs == {"qkms", "qkms-agent", "qkms-chaos", "qkms-node", "qkms-kme"}


def test_every_duration_uses_the_shared_reader():
    assert [option for option in OPTIONS if looks_like_duration(option) and option not in DURATIONS] == []


def test_every_file_option_handles_a_dash():
    assert [option for option in OPTIONS if looks_like_file(option) and not handles_dash(option)] == []


def test_bare_number_keeps_its_documented_unit():
    for option in DURATIONS:
        number = DAY_S if isinstance(option.type, Period) else 30  # a shorter period needs its unit
        seconds = number * UNIT_SECONDS[BARE_UNITS.get(option.name, "s")]
        texts = str(number), f"{seconds}s", f"PT{seconds / 60}M"
        assert [option.type(text) for text in texts] == [number] * 3, option


def test_bounded_consistency_takes_units():
    assert ConsistencyType()("bounded:1m30s") == ConsistencyType()("bounded:90")


@pytest.mark.parametrize(
    ("kind", "text", "message"),
    [
        (Duration(1, 3_600), "2h", "is 2 hours; it must be at most 1 hour"),
        (Duration(1, unit="d"), "90m", "is 1 hour 30 minutes; it must be at least 1 day"),
        (Duration(min_open=True), "0", "must be more than 0 seconds"),
    ],
)
def test_limits_are_reported_in_words(kind, text, message):
    with pytest.raises(click.BadParameter, match=message):
        kind(text)


def test_disk_path_refuses_a_bare_dash():
    assert DiskPath()("./-").name == "-"
    with pytest.raises(click.BadParameter, match=r"write \./-"):
        DiskPath()("-")
