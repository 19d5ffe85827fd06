"""Implements `qkms-node rehearse`: tries a restore or a failover in a temporary node, and then deletes that.

The restore is that of `qkms backup restore`, in a child process, so a drill runs the code that a disaster needs.
"""

import asyncio
import json
import logging
import os
import signal
import sys
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from shlex import quote
from tempfile import TemporaryDirectory
from typing import Any

import click
import structlog

from qkms.cli.exits import INTERRUPTED
from qkms.cli.parameters import DiskPath
from qkms.pki.authority import AuthorityUnusable, read_certificates
from qkms.printable import escape_controls
from qkms.system import protect_memory
from qkms_node.assembly.links import make_links
from qkms_node.assembly.node import Node
from qkms_node.assembly.wiring import make_replica_factory
from qkms_node.cli.options import PATH, NodeCommand, config_option, load_config
from qkms_node.config.node import Config
from qkms_node.setup.existing_ca import read_cluster, read_trust_domain
from qkms_node.setup.rehearsal import CannotRehearse, configure_rehearsal, prepare_rehearsal
from qkms_node.setup.restore_rehearsal import NODE, PROFILE, write_empty_node

_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
_FAILOVER_PORT = 9291
_QKMS = (sys.executable, "-P", "-c", "import sys, qkms.cli.entry_points as e; sys.argv[0] = 'qkms'; e.qkms()")

_FAILED_OVER = """\
The rehearsal serves at {address}. No service or member knows that address.
To use it, copy a profile, set pin_endpoints = true there, and make this its only endpoint:
  {node} = "{address}"
Press Ctrl-C to end it. That deletes the copy, with every key that was made in it."""

_RESTORED = """\
To decrypt one of production's ciphertexts, run this in another terminal on this machine:
  qkms --profile {profile} decrypt KEY < FILE
Press Ctrl-C to end the rehearsal. That deletes the copy, with every key that was made in it."""


@click.command("rehearse", cls=NodeCommand)
@click.argument("backup", required=False, type=DiskPath(exists=True))
@click.option(
    "--ca", type=PATH, metavar="FILE", help="Production's ca.pem, which verifies the backup's signature."
)
@click.option(
    "--ignore-signature", is_flag=True, help="Use a backup although nothing proves that a node wrote it."
)
@click.option("--share-file", multiple=True, type=PATH, metavar="FILE", help="A recovery share; may be repeated.")
@click.option("--passphrase-file", type=PATH, metavar="FILE", help="The backup's passphrase.")
@click.option("--audit-until", metavar="TIME", help="Restore the state just before this time.")
@click.option("--branch", metavar="ID", help="The branch to restore, if the folder's backups have forked.")
@click.option(
    "--run",
    metavar="COMMAND",
    help="Run this shell command with the copy's profile after the restore, and then end with its exit status.",
)
@config_option
@click.option(
    "--port",
    type=click.IntRange(1, 65535),
    help=f"The copy's port for clients. Default: {_FAILOVER_PORT} for a failover, and any free one for a restore.",
)
def command(
    backup: Path | None, config_file: Path | None, port: int | None, run: str | None, **options: Any
) -> None:
    """Try a restore or a failover in a temporary node.

    With BACKUP, a file or a backup folder, it restores that on this machine under a new CA, and shows what came
    back. It asks for the shares or the passphrase, and never needs the key of production's CA.

    With --config, it copies that node, which may keep running, and lets the copy continue alone.

    Either copy contacts no member or KME, and writes no backup. It is kept in $TMPDIR, and deleted when this
    command ends. See docs/operate/drills.md.

    \b
    Examples:
      qkms-node rehearse copy --ca example/operator/ca.pem
      qkms-node rehearse copy --ca example/operator/ca.pem \\
        --run 'qkms decrypt payments < drill.bin'
      qkms-node rehearse --config /etc/qkms/standby-1/node.toml
    """
    arguments = list(_list_arguments(options))
    has_config = config_file or click.get_current_context().find_root().params.get("config_file")
    if bool(backup) == bool(has_config):
        raise click.UsageError("give either BACKUP to try a restore, or --config FILE to try that node's failover")
    if backup is None and (arguments or run):
        raise click.UsageError("a failover takes only --config and --port; the other options need a BACKUP")
    if backup and not (options["ca"] or options["ignore_signature"] or options["passphrase_file"]):
        raise click.UsageError("give production's ca.pem as --ca, so that the backup's signature can be verified")
    protect_memory()
    structlog.configure(
        processors=[structlog.processors.add_log_level, structlog.processors.JSONRenderer()],
        wrapper_class=structlog.make_filtering_bound_logger(logging.ERROR),
        logger_factory=structlog.WriteLoggerFactory(file=sys.stderr),
    )
    if backup is None:
        config = load_config(config_file)
        with _temporary_folder() as folder:
            copy = configure_rehearsal(config, folder, port or _FAILOVER_PORT)
            prepare_rehearsal(config, copy)
            ready = _FAILED_OVER.format(node=copy.node.id, address=copy.me.rpc_address)
            status = asyncio.run(_serve(copy, partial(_wait_for_stop, ready)))
    else:
        names = _read_names(options["ca"])
        with _temporary_folder() as folder:
            drill = partial(_restore, folder / PROFILE, [*arguments, "--", str(backup)], run)
            status = asyncio.run(_serve(write_empty_node(folder, *names, port), drill))
    click.echo("The rehearsal has ended, and its copy is deleted.", err=bool(status))
    raise click.exceptions.Exit(status)


def _list_arguments(options: dict[str, Any]) -> Iterator[str]:
    """Yields the options that `qkms backup restore` takes under the same names."""
    for name, given in options.items():
        flag = f"--{name.replace('_', '-')}"
        for value in filter(None, given if isinstance(given, tuple) else [given]):
            yield flag if value is True else f"{flag}={value}"


def _read_names(ca: Path | None) -> tuple[str, str]:
    """Returns production's name and trust domain, or the restore would warn that it has others."""
    try:
        root = read_certificates(ca)[0] if ca else None
    except AuthorityUnusable as error:
        raise click.UsageError(f"--ca: {error}; give the file ca.pem, such as that of your profile") from None
    return (root and read_cluster(root)) or NODE, (root and read_trust_domain(root)) or NODE


@contextmanager
def _temporary_folder() -> Iterator[Path]:
    for number in _STOP_SIGNALS:  # An interrupted start must delete its copy too.
        signal.signal(number, signal.default_int_handler)
    with TemporaryDirectory(prefix="qkms-rehearsal-") as folder:
        try:
            yield Path(folder)
        finally:
            for number in _STOP_SIGNALS:  # A second Ctrl-C must not interrupt the deletion.
                signal.signal(number, signal.SIG_IGN)


async def _serve(config: Config, drill: Callable[[], Awaitable[int]]) -> int:
    """Runs the node during `drill`, which a stop signal cancels. Returns the exit status."""
    links = make_links(config)
    node = Node(config, make_replica_factory(config, links), links, is_rehearsal=True)
    await node.start()
    failed = asyncio.create_task(node.wait_failed())
    running = asyncio.ensure_future(drill())
    for number in _STOP_SIGNALS:
        asyncio.get_running_loop().add_signal_handler(number, running.cancel)
    try:
        await asyncio.wait([failed, running], return_when=asyncio.FIRST_COMPLETED)
        if failed.done():
            raise CannotRehearse(f"the copy has failed, and a real recovery might too: {failed.result()}")
        return INTERRUPTED if running.cancelled() else running.result()
    finally:
        failed.cancel()
        running.cancel()
        await asyncio.wait([failed, running])
        await node.stop()


async def _wait_for_stop(message: str) -> int:
    print(message, flush=True)
    with suppress(asyncio.CancelledError):
        await asyncio.Future()
    return 0


async def _restore(profile: Path, arguments: Sequence[str], run: str | None) -> int:
    restore = ("backup", "restore", "--json", "--revoke-lost-cas")
    status, output = await _run(profile, *_QKMS, *restore, *arguments, captures=True)
    if status:
        return status
    print(*_describe(json.loads(output)["report"]), sep="\n", flush=True)
    if run is None:
        return await _wait_for_stop(_RESTORED.format(profile=quote(str(profile))))
    status, _ = await _run(profile, "/bin/sh", "-c", run)
    return status


async def _run(profile: Path, *words: str, captures: bool = False) -> tuple[int, bytes]:
    """Runs a program with the copy's profile, on this terminal. Returns its exit status and captured output."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("QKMS_")}
    environment["QKMS_PROFILE"] = str(profile)
    stdout = asyncio.subprocess.PIPE if captures else None
    child = await asyncio.create_subprocess_exec(*words, stdout=stdout, env=environment)
    try:
        output, _ = await child.communicate()
    finally:
        with suppress(ProcessLookupError):
            child.terminate()
        status = await child.wait()
    return status if status >= 0 else INTERRUPTED, output


def _describe(report: dict[str, Any]) -> Iterator[str]:
    """Yields what came back. It leaves out the manual steps, which concern only the copy."""
    end = report["audit"] or report["segments"] or {"end_time": report["backup_time"]}
    yield f"The backup of cluster {report['cluster_id']} is restored into a temporary node."
    counts = (f"{name} {count}" for name, count in sorted(report["restored"].items()) if count)
    yield f"comes back:   {', '.join(counts) or 'nothing'}"
    reached = datetime.fromisoformat(report["until"] or end["end_time"]).astimezone(UTC)
    yield f"unknown:      every change after {reached:%Y-%m-%d %H:%M:%S} UTC"
    for lost in report["lost"]:
        yield escape_controls(f"lost:         {lost['name']}: {lost['text']}")
