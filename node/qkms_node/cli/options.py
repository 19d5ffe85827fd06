"""What the commands of `qkms-node` share: --config, and the form of usage errors."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import click

from qkms.cli.parameters import DiskPath
from qkms.cli.program import ServerCommand
from qkms_node.config.fields import ConfigError
from qkms_node.config.node import Config, load

BAD_INPUT = 2
"""The exit status for a bad configuration or usage."""
PATH = DiskPath(readable=False)
"""The command itself reports a path that it cannot read."""

_TAKE_SECRETS = {"join", "unseal"}
_HIDDEN = "unrecognized argument, not shown because it may be a secret; see --help"

config_option = click.option("--config", "config_file", type=PATH, metavar="FILE", help="The node's TOML file.")


class NodeCommand(ServerCommand):
    """Never repeats a stray argument that may be a secret."""

    allow_extra_args = True  # refused in `parse_args`

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parses the arguments; exits with a usage error if they are invalid."""
        is_group = isinstance(self, click.Group)
        takes_secret = not _TAKE_SECRETS.isdisjoint(args if is_group else [self.name])
        with usage_errors(ctx):
            try:
                extra = super().parse_args(ctx, args)
            except click.NoSuchOption:
                if takes_secret:
                    ctx.fail(_HIDDEN)
                raise
            if extra and not is_group and not ctx.resilient_parsing:
                ctx.fail(_HIDDEN if takes_secret else f"unrecognized arguments: {' '.join(extra)}")
        return extra


@contextmanager
def usage_errors(ctx: click.Context) -> Iterator[None]:
    """Reports a usage error of the block as `qkms-node COMMAND: error: message`, and exits."""
    try:
        yield
    except click.UsageError as error:
        failed = error.ctx or ctx
        click.echo(f"{failed.get_usage()}\n{failed.command_path}: error: {error.format_message()}", err=True)
        raise click.exceptions.Exit(BAD_INPUT) from None


def find_config(config_file: Path | None) -> Path:
    """Returns the --config that follows the command, or else the one before it. Raises click.UsageError."""
    ctx = click.get_current_context()
    path: Path | None = config_file or ctx.find_root().params["config_file"]
    if path is None:
        ctx.fail(f"{ctx.command.name} needs --config FILE, the node's TOML file")
    return path


def load_config(config_file: Path | None) -> Config:
    """Loads the file that `find_config` returns. Exits with BAD_INPUT if it is invalid."""
    try:
        return load(find_config(config_file))
    except ConfigError as error:
        click.echo(f"qkms-node: {error}", err=True)
        raise click.exceptions.Exit(BAD_INPUT) from None
