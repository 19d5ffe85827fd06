"""The entry point of `qkms-node`: names its commands and reports their errors."""

from pathlib import Path

import click

from qkms.cli.lazy import LazyCommand, LazyCommands, format_summaries
from qkms.cli.program import ServerProgram
from qkms.fs.lock import FolderInUse
from qkms_node.cli.installed import UNIT
from qkms_node.cli.options import NodeCommand, config_option, usage_errors

# Imported on demand: container probes run `health` every few seconds.
COMMANDS = {
    "init": LazyCommand("init", "command", "Create a cluster: its CA, node folders and operator profile."),
    "join": LazyCommand("join", "command", "Set up a new node with a one-time token."),
    "check": LazyCommand("check", "command", "Validate the configuration and what it refers to."),
    "serve": LazyCommand("serve", "command", "Run the node."),
    "health": LazyCommand("health", "command", "Ask the node running here whether it is healthy."),
    "unseal": LazyCommand("unseal", "command", "Supply the passphrase or PIN to the node running here."),
    "archive-audit": LazyCommand("archive_audit", "command", "Move old audit files into an archive."),
    "inspect-journal": LazyCommand("journal", "inspect_journal_command", "List the records of the Raft journal."),
    "accept-loss": LazyCommand(
        "journal", "accept_loss_command", "Let a node with a new or rolled-back disk vote."
    ),
    "recover-admin": LazyCommand(
        "recover_admin", "command", "Replace a lost or stolen administrator certificate."
    ),
    "trust-witness": LazyCommand("trust_witness", "command", "Let a witness lead once, after a double failure."),
    "rehearse": LazyCommand("rehearse", "command", "Try a restore or a failover in a temporary node."),
    "continue-alone": LazyCommand("journal", "continue_alone_command", "Make this node the only member."),
    "keep-history": LazyCommand("keep_history", "command", "Go on with a cluster that was given up by mistake."),
}
EXIT_CODES = "Exit status: 0 done or stopped on request, 1 failed, 2 bad configuration or usage, 130 interrupted."


class NodeProgram(NodeCommand, ServerProgram):
    """The command group of `qkms-node`."""

    def invoke(self, ctx: click.Context) -> object:
        """Runs the command."""
        with usage_errors(ctx):
            return super().invoke(ctx)

    def ending(self, ctx: click.Context, error: BaseException) -> tuple[str, int]:
        """Adds the command that stops an installed node, if the node is in the way."""
        text, status = super().ending(ctx, error)
        if isinstance(error, FolderInUse) and UNIT in ctx.meta:
            text += f"\nTo stop the installed node, run: sudo systemctl stop {ctx.meta[UNIT]}"
        return text, status

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Lists the commands without importing them."""
        format_summaries(COMMANDS, formatter)


@click.group(
    "qkms-node",
    cls=NodeProgram,
    styled=True,  # the log is JSON, which needs no second pass of escaping
    no_args_is_help=False,
    epilog=EXIT_CODES,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110},
)
@click.version_option(package_name="qkms", message="qkms-node %(version)s")
@config_option
def main(config_file: Path | None) -> None:
    """Run a node of a qkms cluster: a replicated, QKD-rooted key management service.

    --config goes before or after the command; init and join write a configuration instead. For a node that is
    installed under systemd, use sudo, and give /etc/qkms/NODE/node.toml.

    \b
    Examples:
      qkms-node init --cluster example --node node-1=10.0.0.1 \\
        --node node-2=10.0.0.2 --node node-3=10.0.0.3
      qkms-node check --config node-1.toml
      qkms-node health --config node-1.toml
      qkms-node inspect-journal --config node-1.toml
      qkms-node unseal --config node-1.toml
      qkms-node archive-audit --config node-1.toml --to audit-archive
      qkms-node accept-loss --config node-1.toml
      qkms-node trust-witness --config node-1.toml
      qkms-node rehearse --config node-1.toml
      qkms-node rehearse /mnt/backups --ca ca.pem
      qkms-node continue-alone --config node-1.toml
      qkms-node keep-history --config node-1.toml
      qkms-node join --token - --server HOST:PORT --ca-fingerprint F --dir node-4
      qkms-node serve --config node-1.toml
    """


main.commands = LazyCommands("qkms_node.cli", COMMANDS)
