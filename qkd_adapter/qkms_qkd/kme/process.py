"""Assembles a KME from its settings, runs it until it is stopped, and shuts it down in order.

Shutdown closes the listeners first, so that no new request comes in, then the links, then the database.
"""

import asyncio
import ssl
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING

import structlog
from aiohttp import web
from aiohttp.typedefs import Middleware

from qkms.addresses import split_address
from qkms.tls import server_context
from qkms.tls.adapter import AdaptedContext
from qkms.tls.reload import Reloader
from qkms_qkd.http.tls import build_client_context, require_identity
from qkms_qkd.kme.api.admin import AdminApi
from qkms_qkd.kme.api.peer import LinkApi
from qkms_qkd.kme.config.settings import Settings
from qkms_qkd.kme.delivery.direct_keys import DirectKeys
from qkms_qkd.kme.delivery.faulty_supply import FaultSwitches, FaultySupply, delay_responses
from qkms_qkd.kme.delivery.supply import Delivery
from qkms_qkd.kme.delivery.uncollected_keys import UncollectedKeys
from qkms_qkd.kme.link.channel import MAX_MESSAGE_BYTES, Channel
from qkms_qkd.kme.link.quantum_link import QuantumLink
from qkms_qkd.kme.network.forwarder import Forwarder
from qkms_qkd.kme.network.pads import PadStore
from qkms_qkd.kme.network.shares import ShareStore
from qkms_qkd.kme.store.database import Database
from qkms_qkd.kme.store.link_store import LinkStore
from qkms_qkd.kme.store.pool import Pool
from qkms_qkd.kme.store.sharing import Sharing
from qkms_qkd.kme.store.worker import Worker
from qkms_qkd.serving.sae_api import ETSI014
from qkms_qkd.serving.skip_api import SKIP
from qkms_qkd.serving.web import add_routes, listen, plain_errors
from qkms_qkd.storage import load_wrapping_key

if TYPE_CHECKING:
    from qkms_qkd.kme.network.relaying import Relaying

log = structlog.get_logger(__name__)

MAX_REQUEST_BYTES = 64 << 10
_MAINTENANCE_S = 1.0


class ListenError(Exception):
    """The KME cannot listen on an address."""

    code = "KME_LISTEN"


async def serve(settings: Settings, stop: asyncio.Event, reload: asyncio.Event) -> None:
    """Runs the KME until `stop` is set, and reloads its certificates whenever `reload` is.

    Raises TlsFilesError, KeyWrapError, ListenError, OSError.
    """
    files = settings.tls.files()
    contexts = Reloader(
        [files.ca, files.certificate, files.private_key],
        lambda: (server_context([files.ca], files.certificate, files.private_key), build_client_context(files)),
        lambda problem: log.warning("tls.certificate_unusable", problem=problem),
    )
    incoming = AdaptedContext(lambda: contexts.get_current()[0])
    outgoing = {
        link.peer: AdaptedContext(
            lambda: contexts.get_current()[1], partial(require_identity, link.identity(settings.kme.trust_domain))
        )
        for link in settings.links
    }
    async with AsyncExitStack() as stack:
        database = _open_database(settings)
        worker = Worker(database)
        stack.push_async_callback(worker.close)

        switches = FaultSwitches(database, worker)
        links = {
            peer: await _build_link(settings, peer, tls, database, worker, stack) for peer, tls in outgoing.items()
        }
        pool = Pool(database)
        sharing = Sharing(settings.quotas)
        pads = PadStore(database, pool)
        shares = ShareStore(database, pads)
        forwarder = Forwarder(settings, pool, pads, shares, worker, links, sharing)
        relaying = _build_relaying(settings, forwarder, shares, worker)
        direct = DirectKeys(pool, worker, sharing, settings.keys.size_bits)
        delivery = Delivery(settings, worker, links, direct, relaying, UncollectedKeys(database, pool, shares))
        supply, slow = FaultySupply(delivery, switches), delay_responses(switches)
        sae_app = _build_application(MAX_REQUEST_BYTES, slow)
        add_routes(sae_app.router, ETSI014, supply, delivery.caller)
        AdminApi(settings, direct, links, switches).add_routes(sae_app.router)
        link_app = _build_application(MAX_MESSAGE_BYTES)
        LinkApi(settings, delivery, direct, forwarder, links).add_routes(link_app.router)

        for link in links.values():
            await stack.enter_async_context(_background(link.run(), f"link to {link.peer}", stop))
        await stack.enter_async_context(_background(_run_maintenance(delivery, worker), "maintenance", stop))
        reloading = _reload_certificates(contexts.reload, reload)
        await stack.enter_async_context(_background(reloading, "certificates", stop))
        await _listen(incoming, "kme.link_listen", settings.kme.link_listen, link_app, stack)
        await _listen(incoming, "kme.listen", settings.kme.listen, sae_app, stack)
        if settings.skip is not None:
            skip_app = _build_application(MAX_REQUEST_BYTES, slow)
            add_routes(skip_app.router, SKIP, supply, delivery.caller)
            await _listen(incoming, "skip.listen", settings.skip.listen, skip_app, stack)
        log.info(
            "kme.ready",
            kme=settings.kme.id,
            listen=settings.kme.listen,
            link_listen=settings.kme.link_listen,
            skip_listen=settings.skip.listen if settings.skip else None,
            links=sorted(links),
            hybrid_tls_group=True,
        )
        await stop.wait()
        log.info("kme.stopping", kme=settings.kme.id)
    log.info("kme.stopped", kme=settings.kme.id)


def _build_relaying(
    settings: Settings, forwarder: Forwarder, shares: ShareStore, worker: Worker
) -> "Relaying | None":
    if settings.network is None:
        return None
    # Imports networkx, which takes as long as all other imports together.
    from qkms_qkd.kme.network.relaying import Relaying

    return Relaying(settings, settings.network, forwarder, shares, worker)


def _open_database(settings: Settings) -> Database:
    data_dir = settings.kme.folder()
    data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    wrapping_key = load_wrapping_key(data_dir / "store.key")
    return Database(data_dir, wrapping_key, [link.peer for link in settings.links], settings.keys.size_bits)


async def _build_link(
    settings: Settings,
    peer: str,
    context: ssl.SSLContext,
    database: Database,
    worker: Worker,
    stack: AsyncExitStack,
) -> QuantumLink:
    section = next(section for section in settings.links if section.peer == peer)
    channel = Channel(section.peer_address, context)
    stack.push_async_callback(channel.close)
    return QuantumLink(settings.kme.id, section, settings.keys, LinkStore(database, peer), worker, channel)


def _build_application(max_bytes: int, *middlewares: Middleware) -> web.Application:
    return web.Application(middlewares=[*middlewares, plain_errors], client_max_size=max_bytes)


async def _listen(
    context: ssl.SSLContext, field: str, address: str, application: web.Application, stack: AsyncExitStack
) -> None:
    host, port = split_address(address)
    try:
        runner = await listen(application, host, port, context)
    except OSError as error:
        raise ListenError(
            f"{field}: cannot listen on {address}: {error.strerror}; choose a free address"
        ) from error
    stack.push_async_callback(runner.cleanup)


@asynccontextmanager
async def _background(work: Coroutine[None, None, None], name: str, stop: asyncio.Event) -> AsyncIterator[None]:
    """Runs `work` during the block. If it fails, the KME stops and the failure is raised at the end."""
    task = asyncio.create_task(work, name=name)
    task.add_done_callback(lambda _: stop.set())
    try:
        yield
    finally:
        task.cancel()
        await asyncio.wait([task])
        if not task.cancelled():
            task.result()


async def _reload_certificates(read_files: Callable[[], bool], reload: asyncio.Event) -> None:
    while await reload.wait():
        reload.clear()
        if read_files():
            log.info("kme.certificates_reloaded")


async def _run_maintenance(delivery: Delivery, worker: Worker) -> None:
    while True:
        await delivery.expire()
        await worker.scrub()
        await asyncio.sleep(_MAINTENANCE_S)
