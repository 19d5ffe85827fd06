"""Makes a command work on an installed node, or prints the command that does."""

import os
import shlex
from pathlib import Path

import click

from qkms.fs import lookup
from qkms_node.cli import unit
from qkms_node.config.fields import ConfigError
from qkms_node.config.layout import VOLUMES, Layout, find_layout, list_installed
from qkms_node.config.node import Config

PROGRAM = "/opt/qkms/bin/qkms-node"
"""The place that install-node requires. The search path of `sudo` may lack the link to it."""
ARGUMENTS = "qkms_node.arguments"
"""The key in click's `meta` of the arguments that were typed."""
UNIT = "qkms_node.unit"
"""The key in click's `meta` of the unit that the command works on."""


def enter_node(layout: Layout, *, needs_secrets: bool) -> None:
    """Prepares this process to use the files of a node with two folders. Raises ConfigError, OSError.

    Without `needs_secrets`, secrets that the TPM does not release cause only a warning, because some repairs work
    without them.
    """
    if layout.secrets is None:
        return
    if layout.unit is not None:
        click.get_current_context().meta[UNIT] = layout.unit
        _require_home(layout)
        os.environ["HOME"] = str(VOLUMES)  # the meaning of ~ for the unit
    if os.geteuid() == 0:
        unit.join_group(layout.secrets)
    if problem := _supply_credentials(layout):
        if needs_secrets:
            raise ConfigError(problem)
        click.echo(f"qkms-node: warning: {problem}", err=True)


def suggest_installed() -> str:
    """Returns lines to append to an error, with the typed command for each installed node."""
    commands = [f"\n  {spell_command(each.config_file)}" for each in list_installed()]
    return f"\nFor a node that is installed here, run:{''.join(commands)}" if commands else ""


def warn_of_leftover(config: Config) -> None:
    """Warns if a node's only folder is the one from which it was installed, and so has none of its data."""
    for each in list_installed():
        if each.config_file.parent.name == config.node.id and not lookup.is_visible(config.node.data_dir):
            click.echo(
                f"qkms-node: warning: this folder has no data of {config.node.id}. For the installed node, run:\n"
                f"  {spell_command(each.config_file)}",
                err=True,
            )


def spell_command(config_file: Path) -> str:
    """Returns the typed command, under `sudo` and with this configuration."""
    typed = iter(click.get_current_context().meta.get(ARGUMENTS, ()))
    words = []
    for word in typed:
        name, equals, _ = word.partition("=")
        if not (name.startswith("--c") and "--config".startswith(name)):
            words.append(word)
        elif not equals:
            next(typed, None)
    if words == ["serve"]:
        return f"sudo systemctl start qkms-node@{config_file.parent.name}"
    return shlex.join(["sudo", PROGRAM, *words, "--config", str(config_file)])


def _require_home(layout: Layout) -> None:
    if not lookup.is_dir(layout.home):
        raise ConfigError(
            f"{layout.home} does not exist. Mount the node's data disk. If that disk is new, run: "
            f"sudo systemctl start {layout.unit}"
        )
    if os.geteuid() not in (0, layout.home.stat().st_uid):
        raise ConfigError(
            f"only root and the node's user can use an installed node. Run:\n  {spell_command(layout.config_file)}"
        )


def _supply_credentials(layout: Layout) -> str:
    """Returns the problem, if the node's credentials stay unavailable."""
    secrets = layout.config_file.parent
    name = find_layout(layout.config_file).unit  # a copy of the home needs them too
    if name is None or not unit.lacks_credentials(secrets, name):
        return ""
    if os.geteuid() != 0:
        command = spell_command(layout.config_file if layout.unit else layout.link)
        return f"the node's secrets are credentials of systemd, which only root can decrypt. Run:\n  {command}"
    try:
        unit.load_credentials(name, layout.home.stat().st_uid)
    except OSError as error:
        cause = str(error)
    else:
        if not unit.lacks_credentials(secrets, name):
            return ""
        cause = f"a link in {secrets} has no LoadCredentialEncrypted= in the drop-ins of {name}"
    return (
        f"the node's secrets cannot be decrypted: {cause}\nDo not create them anew, because the node's data needs "
        "them; see docs/operate/seals.md#a-machine-with-one-disk"
    )
