"""Command line of a node."""

import argparse
import sys
from collections.abc import Iterable
from getpass import getpass
from importlib.metadata import version
from pathlib import Path
from typing import Any

from qkms.cli.arguments import STREAM, DurationArgument, parse_disk_path
from qkms.cli.exits import ended
from qkms_node.config.fields import ConfigError
from qkms_node.config.node import Config, load
from qkms_node.telemetry.health_aspects import ASPECTS, LIVE

EPILOG = """\
examples:
  qkms-node init --cluster example --node node-1=10.0.0.1 --node node-2=10.0.0.2 --node node-3=10.0.0.3
                                           create a cluster: a folder to copy to each machine
  qkms-node check --config node-1.toml     compare the configuration with its files, names and ports
  qkms-node health --config node-1.toml    ask the node running here whether it is healthy; exit status 1 if not
  qkms-node inspect-journal --config node-1.toml
                                           list the records of the Raft journal, without their content
  qkms-node unseal --config node-1.toml    supply the passphrase or PIN to the running node: typed, or from
                                           standard input, --secret-file or --secret-fd
  qkms-node archive-audit --config node-1.toml --to audit-archive
                                           move audit files of more than 30 days ago; run it once a day
  qkms-node accept-loss --config node-1.toml
                                           after the loss of most disks: explains the consequences first
  qkms-node continue-alone --config node-1.toml
                                           after the loss of most nodes: explains the consequences first
  qkms-node join --token - --server HOST:PORT --ca-fingerprint F --dir node-4
                                           set up a new node, as printed by qkms cluster add
  qkms-node serve --config node-1.toml     run the node; it logs JSON lines to standard error,
                                           drains and stops on SIGTERM or SIGINT, and reloads on SIGHUP
--config may precede or follow the command.
exit status: 0 stopped on request, 1 failed while running, 2 bad configuration or usage, 130 interrupted
"""


def parser() -> argparse.ArgumentParser:
    """Builds the parser for the commands of `qkms-node`."""
    made = argparse.ArgumentParser(
        prog="qkms-node",
        description="A node of a qkms cluster: a replicated, QKD-rooted key management service.",
        epilog=EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    made.add_argument("--version", action="version", version=f"qkms-node {version('qkms')}")
    made.add_argument("--config", type=parse_disk_path, metavar="FILE", help="the node's TOML file; not for join")
    commands = made.add_subparsers(dest="command", required=True, metavar="COMMAND")
    for name, text in (
        ("serve", "run the node"),
        ("check", "validate the configuration and everything that it refers to"),
        ("health", "ask the node running here whether it is healthy"),
        ("unseal", "supply the passphrase or PIN to the node running here"),
        ("inspect-journal", "list the records of the Raft journal, without their content"),
        ("archive-audit", "move old audit files into an archive, compressed; the node may be running"),
        ("accept-loss", "let a node vote immediately whose disk is new or was reset to an earlier image"),
        ("continue-alone", "make a survivor the only member, after a majority was lost for good"),
    ):
        command = commands.add_parser(name, help=text)
        # No default here: it would override a --config given before the command.
        command.add_argument(
            "--config",
            type=parse_disk_path,
            default=argparse.SUPPRESS,
            metavar="FILE",
            help="the node's TOML file",
        )
        if name == "health":
            command.add_argument("aspect", nargs="?", choices=list(ASPECTS), default=LIVE, help="default: live")
        if name == "archive-audit":
            command.add_argument("--to", type=parse_disk_path, required=True, metavar="FOLDER", help="the archive")
            command.add_argument(
                "--keep-days",
                type=DurationArgument("d"),
                default=30,
                metavar="DURATION",
                help="leave newer files in place: days, or a duration such as 12h; default: 30",
            )
        if name in ("accept-loss", "continue-alone"):
            command.add_argument("--yes", action="store_true", help="confirm that the data loss is accepted")
        if name == "unseal":
            source = command.add_mutually_exclusive_group()
            source.add_argument("--secret-file", metavar="FILE", help="read the secret from FILE; - for stdin")
            source.add_argument("--secret-fd", type=int, metavar="N", help="read the secret from descriptor N")
    _add_join(commands)
    _add_init(commands)
    return made


def main() -> None:
    """Entry point of `qkms-node`."""
    sys.exit(ended("qkms-node", _main))


def _main() -> None:
    reader = parser()
    arguments, extra = reader.parse_known_args()
    if extra and arguments.command in ("unseal", "join"):
        reader.error("unrecognized argument, not shown because it may be a secret; see --help")
    if extra:
        reader.error(f"unrecognized arguments: {' '.join(extra)}")
    if arguments.command == "join":
        if arguments.config is not None:
            reader.error("join takes no --config: it writes a new configuration to --dir")
        _join(arguments)
        return
    if arguments.command == "init":
        from qkms_node.cli.init import init

        print(init(arguments))
        return
    if arguments.config is None:
        reader.error(f"{arguments.command} needs --config FILE, the node's TOML file")
    try:
        config = load(arguments.config)
    except ConfigError as error:
        print(f"qkms-node: {error}", file=sys.stderr)
        sys.exit(2)
    if arguments.command == "serve":
        from qkms_node.cli.serve import serve

        serve(config, arguments.config)
    elif arguments.command == "check":
        _check(arguments.config, config)
    else:
        for line in _said(arguments, config):
            print(line)


def _said(arguments: argparse.Namespace, config: Config) -> Iterable[str]:
    """Runs a command, and returns what it has to say.

    Each imports only what it needs: probes start `health` every few seconds.
    """
    match arguments.command:
        case "health":
            from qkms_node.cli.health import ask_health

            return [ask_health(config, arguments.aspect)]
        case "unseal":
            from qkms_node.cli.unseal import unseal

            return [unseal(config, arguments.secret_file, arguments.secret_fd)]
        case "inspect-journal":
            from qkms_node.consensus.journal.listing import list_journal

            return list_journal(config.node.data_dir / "raft")
        case "accept-loss":
            from qkms_node.cli import accept_loss

            return [accept_loss.run(config.node.data_dir, sure=arguments.yes)]
        case "archive-audit":
            from qkms_node.cli import archive_audit

            return [archive_audit.run(config, arguments.to, arguments.keep_days)]
        case _:
            from qkms_node.cli import continue_alone

            return [continue_alone.run(config, sure=arguments.yes)]


def _check(path: Path, config: Config) -> None:
    from qkms_node.cli import check

    wrong = list(check.errors(config))
    for error in wrong:
        print(f"qkms-node: {path}: {error}", file=sys.stderr)
    if wrong:
        sys.exit(2)
    for warning in check.warnings(config):
        print(f"qkms-node: {path}: warning: {warning}", file=sys.stderr)
    print(f"{path}: valid; node {config.node.id} of cluster {config.cluster.id}")


def _add_join(commands: Any) -> None:
    command = commands.add_parser(
        "join", help="exchange a one-time token for a certificate, and write the configuration of a new node"
    )
    command.add_argument("--token", required=True, help="from qkms cluster add; - reads it from standard input")
    command.add_argument("--server", required=True, metavar="HOST:PORT", help="the [enrol] listener of any node")
    command.add_argument("--ca-fingerprint", required=True, metavar="SHA256", help="from qkms cluster add")
    command.add_argument(
        "--dir", type=parse_disk_path, default=Path(), metavar="DIR", help="default: the current folder"
    )
    for name, what in (
        ("raft-listen", "default: the member record's address"),
        ("rpc-listen", "default: the member record's address"),
        ("crypto-listen", "serve busy services at this address (rpc.crypto_listen); default: not at all"),
        ("enrol-listen", "serve enrolment at this address; default: not at all"),
    ):
        command.add_argument(f"--{name}", default="", metavar="HOST:PORT", help=what)
    command.add_argument(
        "--kme-id", default="", help="name in the certificate of this site's KME; default: kme-4 for node-4"
    )
    command.add_argument("--kme-url", default="", metavar="URL", help="https://host:port of this site's KME")


def _add_init(commands: Any) -> None:
    command = commands.add_parser(
        "init", help="create a cluster: its CA, a folder for each node, and the first operator's profile"
    )
    command.add_argument("--cluster", default="qkms", metavar="ID", help="name of the cluster; default: qkms")
    command.add_argument(
        "--node",
        action="append",
        default=[],
        metavar="ID=HOST[:PORT]",
        help="a founder and its address; repeat it for each node. RPC uses the port 100 above; default port: 9101",
    )
    command.add_argument(
        "--kme", action="append", default=[], metavar="ID=URL", help="the KME beside a node: https://HOST:PORT"
    )
    command.add_argument("--trust-domain", metavar="DOMAIN", help="of the SPIFFE ids; default: the cluster's name")
    command.add_argument(
        "--company-ca", action="store_true", help="write certificate requests for a CA that you have"
    )
    command.add_argument(
        "--dir", type=parse_disk_path, metavar="DIR", help="a new folder; default: the cluster's name"
    )


def _typed_token() -> str:
    """Reads the token without an echo, or from a pipe; other users could see it on the command line."""
    return getpass("Token: ") if sys.stdin.isatty() else sys.stdin.readline()


def _join(arguments: argparse.Namespace) -> None:
    from qkms_node.setup.join import Place, join, review_config

    token = _typed_token() if arguments.token == STREAM else arguments.token
    place = Place(
        folder=arguments.dir,
        raft_listen=arguments.raft_listen,
        rpc_listen=arguments.rpc_listen,
        crypto_listen=arguments.crypto_listen,
        enrol_listen=arguments.enrol_listen,
        kme_id=arguments.kme_id,
        kme_url=arguments.kme_url,
    )
    config = join(token, arguments.server, arguments.ca_fingerprint, place)
    for warning in review_config(config, place):
        print(f"qkms-node: {config}: warning: {warning}", file=sys.stderr)
    print(f"{config} is ready: qkms-node serve --config {config}")


if __name__ == "__main__":
    main()
