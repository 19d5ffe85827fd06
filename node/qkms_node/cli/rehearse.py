"""Implements `qkms-node rehearse`: fails over in a temporary copy of a node, and serves it until it is stopped."""

import asyncio
import logging
import signal
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import click
import structlog

from qkms.system import protect_memory
from qkms_node.assembly.links import make_links
from qkms_node.assembly.node import Node
from qkms_node.assembly.wiring import make_replica_factory
from qkms_node.cli.options import NodeCommand, config_option, load_config
from qkms_node.config.node import Config
from qkms_node.setup.rehearsal import CannotRehearse, configure_rehearsal, prepare_rehearsal

_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)

_READY = """\
The rehearsal serves at {address}. No service or member knows that address.
To use it, copy a profile, set pin_endpoints = true there, and make this its only endpoint:
  {node} = "{address}"
Press Ctrl-C to end it. That deletes the copy, with every key that was made in it."""


@click.command("rehearse", cls=NodeCommand)
@config_option
@click.option(
    "--port", type=click.IntRange(1, 65535), default=9291, show_default=True, help="The copy's port for clients."
)
def command(config_file: Path | None, port: int) -> None:
    """Try a failover in a temporary copy of this node.

    The node may keep running. The copy continues alone at a port of its own, contacts no member or KME, and writes
    no backup. It is kept in $TMPDIR, and deleted when you stop this command.
    """
    protect_memory()
    config = load_config(config_file)
    structlog.configure(
        processors=[structlog.processors.add_log_level, structlog.processors.JSONRenderer()],
        wrapper_class=structlog.make_filtering_bound_logger(logging.ERROR),
        logger_factory=structlog.WriteLoggerFactory(file=sys.stderr),
    )
    for number in _STOP_SIGNALS:  # an interrupted start must delete its copy too
        signal.signal(number, signal.default_int_handler)
    with TemporaryDirectory(prefix="qkms-rehearsal-") as folder:
        copy = configure_rehearsal(config, Path(folder), port)
        prepare_rehearsal(config, copy)
        asyncio.run(_serve(copy))
    print("The rehearsal has ended, and its copy is deleted.")


async def _serve(config: Config) -> None:
    links = make_links(config)
    node = Node(config, make_replica_factory(config, links), links, is_rehearsal=True)
    await node.start()
    failed = asyncio.create_task(node.wait_failed())
    for number in _STOP_SIGNALS:
        asyncio.get_running_loop().add_signal_handler(number, failed.cancel)
    try:
        print(_READY.format(node=config.node.id, address=config.me.rpc_address), flush=True)
        await asyncio.wait([failed])
    finally:
        await node.stop()
    if not failed.cancelled():
        raise CannotRehearse(f"the copy has failed, and a real failover might too: {failed.result()}")
