"""`qkms-kme serve`: runs the KME of a configuration file, or the KMEs of a network file."""

import asyncio
import logging
import signal
import sqlite3
from collections.abc import Sequence
from pathlib import Path

import click
import structlog

from qkms.cli.exits import FAILED
from qkms.cli.log_queue import queue_output
from qkms.cli.parameters import describe_input
from qkms.cli.priorities import prioritize_by_level
from qkms.cli.program import ServerCommand
from qkms.fs.atomic import stamp
from qkms.fs.lock import locked_folder
from qkms.fs.secret_folders import create_secret_folder
from qkms_qkd.cli import fail, verbatim
from qkms_qkd.kme.config.network_loader import load_network
from qkms_qkd.kme.config.resolution import resolve_settings, resolve_trust_domain
from qkms_qkd.kme.config.settings import DATABASE_NAME, Settings, parse_settings
from qkms_qkd.kme.config.toml_files import SettingsError, read_bytes
from qkms_qkd.kme.process import serve
from qkms_qkd.topology import is_topology, parse_topology

log = structlog.get_logger(__name__)

DESCRIPTION = """\
A simulated KME. It delivers keys over ETSI GS QKD 014, and optionally SKIP (HTTPS, mutual TLS), from simulated
decoy-state BB84 links to other KMEs. Keys are random bytes. Key rate and QBER follow the published figures for
the length of the link, or a simulation of each pulse. For development and tests."""

_EXAMPLE = """\
A configuration file; its paths are relative to the file:

  [kme]
  id = "kme-1"
  listen = "127.0.0.1:9301"        # for SAEs: ETSI GS QKD 014, and the admin
                                   # API
  link_listen = "127.0.0.1:9401"   # for other KMEs
  data_dir = "var/kme-1"           # key store; survives a restart
  sae_identity = "cn"              # or san_uri, san_dns, serial
  admins = ["spiffe://qkms.dev/operator/admin"]
  trust_domain = "qkms.dev"        # of the other KMEs' certificates; this is
                                   # the default

  [tls]                            # PEM files
  ca = "ca.pem"
  certificate = "kme-1.pem"        # URI SAN spiffe://qkms.dev/kme/kme-1
  private_key = "kme-1.key"

  [keys]                           # all optional, these are the defaults
  size_bits = 256
  min_size_bits = 64
  max_size_bits = 1024
  max_stored = 1000                # per link
  max_per_request = 128
  max_qber = 0.11                  # blocks with more errors are discarded;
                                   # 11% at most
  max_uncollected_s = 86400        # a drawn key not collected by then is
                                   # deleted

  [skip]                           # optional; without it there is no SKIP
  listen = "127.0.0.1:9501"        # for SAEs: /capabilities, /key, /entropy
                                   # at the root

  [[saes]]                         # every SAE of the network and its KME
  id = "node-1"
  kme = "kme-1"

  [[links]]
  peer = "kme-2"
  peer_address = "127.0.0.1:9402"  # its link_listen
  length_km = 25.0
  pulse_rate_hz = 1.0e8
  # block_s = 0.2                  # seconds per block of keys
  # model = "pulses"               # simulate pulses and distil; needs long
                                   # blocks: see docs/qkd/bb84.md
  # peer_identity = "spiffe://qkms.dev/kme/kme-2"

  # [[quotas]]                     # optional; without it, SAE pairs that
                                   # compete for a link share its keys equally
  # saes = ["node-1", "node-2"]
  # keys_per_minute = 600          # from any one link

  # [network]                      # optional; without it, keys come only from
                                   # this KME's own links
  # links = [["kme-2", "kme-3"], ["kme-3", "kme-4"]]
                                   # between the other sites
  # disjoint_routes = 1            # routes without a common relay that each
                                   # relayed key takes
  # max_relays = 4                 # per route
  # max_additional = 8             # slave SAEs besides the first
                                   # (additional_slave_SAE_IDs)

To inject faults, use an administrator's certificate (omitted fields are off):

  curl --cacert ca.pem --cert admin.pem --key admin.key -X PUT \\
    -d '{"cut": true}' https://127.0.0.1:9301/admin/v1/links/kme-2/faults
  fields: cut (true/false), intercept_resend (0 to 1), extra_misalignment (0
    to 0.467)

  curl --cacert ca.pem --cert admin.pem --key admin.key -X PUT \\
    -d '{"slow_s": 5}' https://127.0.0.1:9301/admin/v1/faults
  fields, for the whole KME: slow_s (0 to 60, seconds of delay for each
    response to SAEs), wrong_key (true/false: slaves collect other keys than
    the masters drew), redeliver (true/false: old keys are delivered again as
    new ones), exhausted (true/false: nothing can be drawn), clock_s (seconds
    by which its clock is wrong)

Faults survive a restart. GET /admin/v1/links and /admin/v1/faults show the
active ones.

The log goes to stderr, one JSON object per line; event "kme.ready" means that
all listeners accept connections. SIGTERM or Ctrl-C stops the KME. It reloads
its certificates when the files change, and on SIGHUP."""


@click.command("serve", cls=ServerCommand, short_help="Run a KME.", help=DESCRIPTION, epilog=verbatim(_EXAMPLE))
@click.option("--config", metavar="FILE", help="TOML file of one KME, see below.")
@click.option(
    "--network", metavar="FILE", help="TOML file of a network (qkms-kme map --help), or a topology file."
)
@click.option(
    "--site",
    "sites",
    multiple=True,
    metavar="ID",
    help="With --network: run only this KME, or those of this site. Repeatable.",
)
@click.option(
    "--dir",
    "folder",
    metavar="DIR",
    help="With a topology file: has the KMEs' folders, which qkms-node init wrote. Default: CLUSTER/kmes.",
)
def serve_command(config: str | None, network: str | None, sites: tuple[str, ...], folder: str | None) -> None:
    """Serves until a signal arrives."""
    name = network if config is None else config
    if name is None or None not in (config, network):
        raise click.UsageError("give either --config or --network")
    _log_as_json()
    try:
        text = read_bytes(name)
        if network is not None and is_topology(text):
            found = _read_topology(text, sites, folder)
        elif folder is not None:
            raise click.UsageError("--dir needs --network with a topology file; other files name their own paths")
        else:
            read = _read_sites(text, name, sites) if config is None else _read_one(text, sites)
            found = [resolve_settings(each, Path(name).parent, _warn) for each in read]
        settings = [resolve_trust_domain(each, _warn) for each in found]
    except SettingsError as error:
        fail(f"{describe_input(name)}: {error}")
    try:
        asyncio.run(_serve_until_signal(settings, Path(name)))
    except sqlite3.Error as error:
        databases = ", ".join(str(each.kme.folder() / DATABASE_NAME) for each in settings)
        fail(f"{databases}: {error}; check the disk, or start with an empty data_dir", FAILED)


def _read_one(text: bytes, sites: Sequence[str]) -> list[Settings]:
    settings = parse_settings(text)
    for site in sites:
        if site != settings.kme.id:
            raise SettingsError("--site", f"this file configures {settings.kme.id}, not {site}")
    return [settings]


def _read_sites(text: bytes, file: str, sites: Sequence[str]) -> list[Settings]:
    network = load_network(text, Path(file).parent, _warn)
    return [network.settings(name) for name in sites or network.names()]


def _read_topology(text: bytes, names: Sequence[str], folder: str | None) -> list[Settings]:
    # Imports networkx only here, because that takes as long as all other imports together.
    from qkms_qkd.topology.simulator import load_kmes

    found = load_kmes(parse_topology(text), names, None if folder is None else Path(folder))
    for each in found:
        for link in each.links:
            if not link.secret_bps:
                _warn(f"the link from {each.kme.id} to {link.peer} yields no key; see qkms-kme plan")
    return found


def _warn(problem: str) -> None:
    log.warning("kme.settings_warning", problem=problem)


async def _serve_until_signal(settings: list[Settings], file: Path) -> None:
    """Serves every KME. When one fails, all stop and the failure is raised."""
    stop = asyncio.Event()
    reloads = {each.kme.id: asyncio.Event() for each in settings}
    started_with = stamp(file)

    def reload_all() -> None:
        if stamp(file) != started_with:
            log.warning("kme.restart_needed", problem=f"{file} has changed; restart the KME to apply it")
        for reload in reloads.values():
            reload.set()

    loop = asyncio.get_running_loop()
    loop.add_signal_handler(signal.SIGHUP, reload_all)
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    serving = [asyncio.create_task(_serve_one(each, stop, reloads[each.kme.id])) for each in settings]
    await asyncio.wait(serving)
    await asyncio.gather(*serving)


async def _serve_one(settings: Settings, stop: asyncio.Event, reload: asyncio.Event) -> None:
    structlog.contextvars.bind_contextvars(kme=settings.kme.id)
    try:
        create_secret_folder(settings.kme.folder(), exist_ok=True)
        with locked_folder(settings.kme.folder()):
            await serve(settings, stop, reload)
    finally:
        stop.set()


def _report_dropped(lines: int) -> None:
    log.error("log.dropped", lines=lines)


def _log_as_json() -> None:
    structlog.configure(
        processors=[
            structlog.contextvars.merge_contextvars,
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            structlog.processors.format_exc_info,
            structlog.processors.JSONRenderer(),
        ],
        wrapper_class=structlog.make_filtering_bound_logger(logging.INFO),
        logger_factory=structlog.WriteLoggerFactory(queue_output(_report_dropped, prioritize=prioritize_by_level)),
    )
