"""Refuses a command line of which a value would be lost without notice.

Click keeps only the last value of a repeated option, and most commands take an empty value for an absent one. So
`--principal A --principal B` would spare A, and `--serial "$UNSET"` would select every serial number. Both are
refused in every command of every program, except for the options that this module lists.
"""

from copy import copy

import click

from qkms.cli.parameters import Duration

_SETTINGS = {
    *("--profile", "--config", "--secrets", "--consistency", "--description", "--reason"),
    *("--dir", "--backup-dir", "--out", "--out-dir", "--plot", "--page", "--write"),
    *("--server", "--socket", "--wg", "--rpc-listen", "--raft-listen", "--crypto-listen", "--enrol-listen"),
    *("--ca", "--certificate", "--private-key", "--passphrase-file", "--ca-passphrase-file", "--secret-file"),
    *("--peer-certificate", "--peer-private-key", "--bystander-certificate", "--bystander-private-key"),
    *("--seeds", "--pulses"),
}
"""These say how a command works. A script may override one by repeating it, as it may a number or a choice."""
_SETTING_TYPES = (Duration, click.Choice, click.types.IntParamType, click.types.FloatParamType)
_SELECTORS = {
    *("--version", "--expected-primary-version", "--expected-epoch", "--before"),
    *("--state", "--grade", "--required-grade", "--only"),
    *("issuer create --ca", "issuer update --ca", "backup check --ca", "cert intermediate --certificate"),
}
"""These look like settings by their type or name, but they say what to act on or to check."""
_MAY_BE_EMPTY = {
    *("--aad", "--signature-context", "--description", "--reason", "--kid", "keys update --creator"),
    *("--jwks", "--jwks-url", "issuer create --ca", "issuer update --ca"),
    *("--rpc-listen", "--raft-listen", "--crypto-listen", "--enrol-listen", "--kme-id", "--sae-id"),
    *("cluster replace --host", "cluster replace --raft-address", "cluster replace --rpc-address"),
    *("cluster replace --site", "cluster replace --server", "cluster add --site", "cluster add --server"),
    *("links reset-baseline --kme", "file command"),
    *("keys list --prefix", "keys list --algorithm", "cert inventory --principal"),
    *("audit query --principal", "audit query --method", "audit query --resource", "audit query --code"),
    *("audit query --of-request", "audit query --metadata"),
}
"""An empty value of these is data, removes a setting, asks for a default, or is no filter in a listing."""


def check_values(ctx: click.Context, args: list[str], earlier: dict[str, object]) -> list[str]:
    """Checks the arguments of one command or group, without converting them.

    Args:
        ctx: The context of that command.
        args: The words after its name.
        earlier: The values that the groups above it were given, by option. This command's are added.

    Returns:
        The words that remain for a subcommand.

    Raises:
        click.UsageError: A value would be lost. The message quotes no value, because one may be a secret.
    """
    params = [_keep_repeats(param) for param in ctx.command.params]
    parser = click.Command(None, params=params, add_help_option=False).make_parser(ctx)
    try:
        given, rest, _ = parser.parse_args(list(args))
    except click.UsageError:
        return []  # the command itself shows its help, or reports the mistake
    for param in ctx.command.params:
        found = given.get(param.name or "")
        for value in found if isinstance(found, list | tuple) else [found]:
            if isinstance(value, str | tuple):
                _check_value(ctx, param, value, earlier)
    return rest


def _keep_repeats(param: click.Parameter) -> click.Parameter:
    if isinstance(param, click.Option) and not param.is_flag:
        param = copy(param)
        param.multiple = True
    return param


def _check_value(
    ctx: click.Context, param: click.Parameter, value: str | tuple[str, ...], earlier: dict[str, object]
) -> None:
    name = param.opts[-1]
    names = {name, f"{_name_command(ctx)} {name}".lstrip()}
    is_option = isinstance(param, click.Option)
    is_empty = "" in value if isinstance(value, tuple) else not value
    # A required name cannot pass for an absent one, and its command says what a valid name is.
    is_required_name = not is_option and param.required and param.type is click.STRING
    if is_empty and not is_required_name and not names & _MAY_BE_EMPTY:
        shown = name if is_option else param.human_readable_name.strip("[].")
        advice = "give it a value" if param.required else "give it a value, or leave it out"
        ctx.fail(f"{shown} is empty, perhaps because a variable is not set; {advice}")
    is_setting = (name in _SETTINGS or isinstance(param.type, _SETTING_TYPES)) and not names & _SELECTORS
    if is_option and not param.multiple and not is_setting and earlier.setdefault(name, value) != value:
        ctx.fail(f"{name} takes one value, but was given different ones; give one, or run the command for each")


def _name_command(ctx: click.Context) -> str:
    """Returns the words that lead to the command, without the program's name."""
    return f"{_name_command(ctx.parent)} {ctx.info_name}".lstrip() if ctx.parent else ""
