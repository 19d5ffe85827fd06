"""Options that commands share, and the client built from them."""

import dataclasses
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from qkms.cli.loading import load_module
from qkms.cli.parameters import DiskPath, Duration, Name, respell
from qkms.durations import parse_duration
from qkms_client.cli.asking.periods import Period
from qkms_client.cli.clients.effects import effects
from qkms_client.cli.pairs import literal_option
from qkms_client.cli.printing.output import warn
from qkms_client.types.enums import GRADES

if TYPE_CHECKING:
    from qkms_client.cli.clients.command_client import CommandClient
    from qkms_client.cli.clients.crypto_client import CryptoClient
    from qkms_client.cli.clients.file_client import FileClient
    from qkms_client.consistency import Consistency
    from qkms_client.profile import Profile


MAX_UINT32 = 2**32 - 1
"""Largest number that a request can hold, as a version or in seconds (over a century)."""

RUNNING = f"{__name__}.running"
"""The entry of click's `meta` with the context of the running command, whose arguments an error names."""


@dataclass(frozen=True)
class Settings:
    """Common options of every command: profile path, time limit in seconds, and JSON output."""

    profile: Path | None
    timeout: float | None
    json: bool

    def client(self) -> CommandClient:
        """Creates the client for this command. Raises ProfileInvalid."""
        kind: type[CommandClient] = load_module(
            "qkms_client.cli.clients.command_client"
        ).CommandClient  # loads gRPC
        return kind(self.load_profile(), effects())

    def crypto_client(self) -> CryptoClient:
        """Like `client`, for a command that only uses a key. It starts faster."""
        kind: type[CryptoClient] = load_module("qkms_client.cli.clients.crypto_client").CryptoClient
        return kind(self.load_profile())

    def file_client(self) -> FileClient:
        """Like `crypto_client`, for a command that encrypts or decrypts a file."""
        kind: type[FileClient] = load_module("qkms_client.cli.clients.file_client").FileClient
        return kind(self.load_profile())

    def load_profile(self) -> Profile:
        """Loads the profile, with --timeout as the time limit of its calls. Raises ProfileInvalid."""
        from qkms_client.profile import load_profile

        profile = load_profile(self.profile)
        return profile if self.timeout is None else dataclasses.replace(profile, timeout_s=self.timeout)


class ConsistencyType(click.ParamType):  # type: ignore[type-arg]  # not generic before click 8.4
    """`linearizable`, `stale-ok`, `at-least:REVISION` or `bounded:DURATION`."""

    name = "level"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Consistency:
        """Parses the level. Raises click.BadParameter."""
        from qkms_client.consistency import STALE_OK, Consistency, at_least, bounded, linearizable

        if isinstance(value, Consistency):
            return value
        problem = "must be linearizable, stale-ok, at-least:REVISION or bounded:DURATION"
        level, _, number = str(value).partition(":")
        try:
            match respell(level, ("linearizable", "stale-ok", "at-least", "bounded")):
                case "linearizable" if not number:
                    return linearizable()
                case "stale-ok" if not number:
                    return STALE_OK
                case "at-least":
                    return at_least(int(number))
                case "bounded":
                    return bounded(timedelta(seconds=parse_duration(number)))
        except (ValueError, OverflowError) as error:
            problem = f"{problem}: {error}"
        raise click.BadParameter(f"{value!r} {problem}", ctx, param)


description = click.option(
    "--description", help="Free text to store with the record. Without it, `update` keeps the present one."
)


def rotation_period[Command: Callable[..., Any]](
    command: Command, *, accepted: str = "a --rotation-period under an hour"
) -> Command:
    """Adds --rotation-period and --yes, which `confirm_period` reads."""
    command = click.option("--yes", is_flag=True, help=f"Accept {accepted} without asking.")(command)
    return click.option(
        "--rotation-period",
        type=Period(0, MAX_UINT32),
        help="Rotate the key automatically at this interval: 90d, 12h, 1h30m or P90D. 0 with `update`: never.",
    )(command)


def shared_option[Command: Callable[..., Any]](*names: str, **attributes: Any) -> Callable[[Command], Command]:
    """A click.option for both groups and their commands; the value nearest to the command counts."""
    return click.option(*names, callback=_nearest, **attributes)


def _nearest(ctx: click.Context, param: click.Parameter, value: Any) -> Any:
    """The value given here, else the one given to the group. Groups are parsed before their commands."""
    given = f"{__name__}.{param.name}"
    if ctx.get_parameter_source(param.name) is ParameterSource.COMMANDLINE:
        ctx.meta[given] = value
    return ctx.meta.get(given, value)


def global_options[Command: Callable[..., Any]](command: Command, *, expose_value: bool = False) -> Command:
    """Adds --profile, --timeout and --json to a group, for its commands."""
    for option in (
        shared_option(
            "--json", "as_json", is_flag=True, expose_value=expose_value, help="Print the result as JSON."
        ),
        shared_option(
            "--timeout",
            type=Duration(0, 3600, min_open=True),
            expose_value=expose_value,
            help="Time limit of a call, including retries. Default: timeout_s of the profile.",
        ),
        shared_option(
            "--profile",
            type=DiskPath(dir_okay=False),
            expose_value=expose_value,
            help="Profile file. Default: $QKMS_PROFILE, else $QKMS_LOGIN, else ~/.config/qkms/profile.toml.",
        ),
    ):
        command = option(command)
    return command


def warn_about_lists(ctx: click.Context, param: click.Parameter, values: tuple[str, ...]) -> tuple[str, ...]:
    """Callback of a repeatable option: warns that a value with a comma is not split."""
    for value in values:
        if "," in value:
            warn(f"{param.opts[0]} {value!r} is one value, with the comma; for several, repeat {param.opts[0]}")
    return values


class FileName(click.ParamType):  # type: ignore[type-arg]  # not generic before click 8.4
    """A file name, or "-". Unlike other text, it may be any bytes."""

    name = "file"


def _check_values(ctx: click.Context) -> None:
    """Raises click.BadParameter for values that no request can hold: text not in UTF-8, too large a number."""
    for param in ctx.command.params:
        value = ctx.params.get(param.name or "")
        for each in value if isinstance(value, tuple) else (value,):
            if isinstance(each, str) and not isinstance(param.type, FileName):
                try:
                    each.encode()
                except UnicodeEncodeError:
                    raise click.BadParameter(f"{each!r} is not UTF-8", ctx, param) from None
            # "not <=" so that a NaN is refused.
            if isinstance(each, int | float) and not each <= MAX_UINT32:
                raise click.BadParameter(f"{each} is not a number up to {MAX_UINT32}", ctx, param)


def common[Command: Callable[..., Any]](command: Command) -> Command:
    """Adds --profile, --timeout and --json and passes them as `settings`, also those given before the command."""

    def combined(profile: Path | None, timeout: float | None, as_json: bool, **rest: Any) -> Any:
        running = click.get_current_context()
        running.meta[RUNNING] = running
        if "request_id" not in rest and running.invoked_subcommand is None:
            effects().retry_advice = "check what has changed in the cluster before you run the command again"
        _check_values(running)
        return command(settings=Settings(profile, timeout, as_json), **rest)

    combined.__doc__ = command.__doc__
    combined.__name__ = command.__name__
    combined.__click_params__ = getattr(command, "__click_params__", [])  # type: ignore[attr-defined]
    return global_options(combined, expose_value=True)  # type: ignore[return-value]


def consistency[Command: Callable[..., Any]](command: Command) -> Command:
    """Adds --consistency."""
    return click.option(
        "--consistency",
        type=ConsistencyType(),
        help="Consistency of the read: linearizable, stale-ok, at-least:REVISION or bounded:DURATION. "
        "Default: depends on the command.",
    )(command)


def request_id[Command: Callable[..., Any]](command: Command) -> Command:
    """Adds --request-id."""
    return click.option(
        "--request-id",
        type=click.UUID,
        help="Request id: commands with the same one take effect only once.",
    )(command)


def required_grade[Command: Callable[..., Any]](command: Command) -> Command:
    """Adds --required-grade."""
    return click.option(
        "--required-grade",
        type=Name(list(GRADES)),
        help="Refuse unless the cluster's root satisfies this grade.",
    )(command)


def max_qber[Command: Callable[..., Any]](command: Command) -> Command:
    """Adds --max-qber."""
    return click.option(
        "--max-qber",
        type=click.FloatRange(0, 0.11),
        metavar="FRACTION",
        help="Refuse a root seeded over a link with a higher or unknown QBER. 0: no limit.",
    )(command)


def required_context[Command: Callable[..., Any]](command: Command) -> Command:
    """Adds --required-context."""
    return click.option(
        "--required-context",
        multiple=True,
        metavar="NAME",
        callback=warn_about_lists,
        help="Refuse to encrypt unless the context has this name; may be repeated.",
    )(command)


def context[Command: Callable[..., Any]](command: Command) -> Command:
    """Adds --context and --literal."""
    return click.option(
        "--context",
        multiple=True,
        metavar="NAME=VALUE",
        help="Encryption context: not secret, and required again to decrypt or derive; may be repeated.",
    )(literal_option(command))


def encoded[Command: Callable[..., Any]](command: Command) -> Command:
    """Adds --base64."""
    return click.option("--base64", "encoded", is_flag=True, help="Use base64 for binary data.")(command)


def input_file[Command: Callable[..., Any]](command: Command) -> Command:
    """Adds --in."""
    return click.option("--in", "source", type=FileName(), default="-", help="File to read. Default: stdin.")(
        command
    )


def batch[Command: Callable[..., Any]](command: Command) -> Command:
    """Adds --batch."""
    return click.option(
        "--batch", "many", is_flag=True, help="Process JSON lines, one item per line, with binary data in base64."
    )(command)


def output_file[Command: Callable[..., Any]](command: Command) -> Command:
    """Adds --out."""
    return click.option(
        "--out", "target", type=FileName(), default="-", help="New file to write. Default: stdout."
    )(command)


def etag[Command: Callable[..., Any]](command: Command) -> Command:
    """Adds --etag."""
    return click.option("--etag", help="Refuse if the current etag is a different one.")(command)
