"""What the commands of `qkms-node` share: --config, and the form of usage errors."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import click

from qkms.cli.parameters import DiskPath
from qkms.cli.program import ServerCommand
from qkms.fs import lookup
from qkms.fs.permissions import keep_owner
from qkms_node.cli import installed
from qkms_node.config.fields import ConfigError
from qkms_node.config.layout import Layout, find_layout, find_started, locate_record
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
        ctx.meta.setdefault(installed.ARGUMENTS, tuple(args))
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
        ctx.fail(f"{ctx.command.name} needs --config FILE, the node's TOML file{installed.suggest_installed()}")
    return path


@contextmanager
def config_errors(advice: str = "") -> Iterator[None]:
    """Reports a ConfigError of the block, and exits with BAD_INPUT."""
    try:
        yield
    except ConfigError as error:
        click.echo(f"qkms-node: {error}{advice}", err=True)
        raise click.exceptions.Exit(BAD_INPUT) from None


def open_layout(config_file: Path | None, *, needs_secrets: bool = False) -> Layout:
    """Finds the node's folders, and prepares this process to use them. Exits with BAD_INPUT if it cannot."""
    layout = find_layout(find_config(config_file))
    with config_errors():
        installed.enter_node(layout, needs_secrets=needs_secrets)
    return layout


def read_config(layout: Layout) -> Config:
    """Loads the file that the next start will read. Exits with BAD_INPUT if it is invalid."""
    is_astray = layout.secrets is None and not lookup.is_visible(layout.config_file)
    with config_errors(installed.suggest_installed() if is_astray else ""):
        config = load(layout.config_file, layout.home)
    if layout.secrets is None:
        installed.warn_of_leftover(config)
    return config


def load_config(config_file: Path | None) -> Config:
    """Loads the configuration for a command that works on the node's files. Exits with BAD_INPUT if it is invalid.

    When the command ends, the node's user gets the files that root has created there.
    """
    layout = open_layout(config_file)
    config = read_config(layout)
    ctx = click.get_current_context()
    ctx.with_resource(keep_owner(config.node.data_dir))
    if layout.secrets is not None:
        ctx.with_resource(keep_owner(layout.home))
    return config


def load_started_config(config_file: Path | None) -> Config:
    """Loads the configuration for a command that calls the running node, which has not read later edits."""
    layout = open_layout(config_file)
    # Before a downgrade, the operator removes the link while the probes still run.
    if layout.secrets is None and not lookup.is_visible(locate_record(layout.link)):
        return read_config(layout)
    with config_errors():
        return load(find_started(layout.link), layout.home)
