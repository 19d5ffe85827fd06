"""Runs a KME behind its TLS listeners until it is stopped, and shuts it down in order.

Shutdown closes the listeners first, so that no new request comes in, then the links, then the database.
"""

import asyncio
import ssl
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

import structlog
from aiohttp import web
from aiohttp.typedefs import Middleware

from qkms.addresses import split_address
from qkms.tls import server_context
from qkms.tls.adapter import AdaptedContext
from qkms.tls.reload import Reloader
from qkms_qkd.http.tls import build_client_context, require_identity
from qkms_qkd.kme.api.gauge import GAUGE
from qkms_qkd.kme.assembly import Kme
from qkms_qkd.kme.config.settings import Settings
from qkms_qkd.kme.delivery.faulty_supply import delay_responses
from qkms_qkd.kme.link.channel import MAX_MESSAGE_BYTES
from qkms_qkd.kme.link.https import HttpsTransport
from qkms_qkd.kme.store.database import Database
from qkms_qkd.kme.store.worker import Worker
from qkms_qkd.serving.sae_api import ETSI014
from qkms_qkd.serving.skip_api import SKIP
from qkms_qkd.serving.web import add_routes, listen, plain_errors
from qkms_qkd.storage import load_wrapping_key

log = structlog.get_logger(__name__)

MAX_REQUEST_BYTES = 64 << 10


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

        transports = {link.peer: HttpsTransport(link.peer_address, outgoing[link.peer]) for link in settings.links}
        for transport in transports.values():
            stack.push_async_callback(transport.close)
        kme = Kme(settings, database, worker, transports)
        slow = delay_responses(kme.switches)
        sae_app = _build_application(MAX_REQUEST_BYTES, slow)
        add_routes(sae_app.router, ETSI014, kme.supply, kme.delivery.caller)
        add_routes(sae_app.router, GAUGE, kme.delivery, kme.delivery.caller)
        kme.admin_api.add_routes(sae_app.router)
        link_app = _build_application(MAX_MESSAGE_BYTES)
        kme.link_api.add_routes(link_app.router)

        for link in kme.links.values():
            await stack.enter_async_context(_background(link.run(), f"link to {link.peer}", stop))
        await stack.enter_async_context(_background(kme.maintain(), "maintenance", stop))
        reloading = _reload_certificates(contexts.reload, reload)
        await stack.enter_async_context(_background(reloading, "certificates", stop))
        await _listen(incoming, "kme.link_listen", settings.kme.link_listen, link_app, stack)
        await _listen(incoming, "kme.listen", settings.kme.listen, sae_app, stack)
        if settings.skip is not None:
            skip_app = _build_application(MAX_REQUEST_BYTES, slow)
            add_routes(skip_app.router, SKIP, kme.supply, kme.delivery.caller)
            await _listen(incoming, "skip.listen", settings.skip.listen, skip_app, stack)
        log.info(
            "kme.ready",
            kme=settings.kme.id,
            listen=settings.kme.listen,
            link_listen=settings.kme.link_listen,
            skip_listen=settings.skip.listen if settings.skip else None,
            links=sorted(kme.links),
            hybrid_tls_group=True,
        )
        await stop.wait()
        log.info("kme.stopping", kme=settings.kme.id)
    log.info("kme.stopped", kme=settings.kme.id)


def _open_database(settings: Settings) -> Database:
    data_dir = settings.kme.folder()
    data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    wrapping_key = load_wrapping_key(data_dir / "store.key")
    return Database(data_dir, wrapping_key, [link.peer for link in settings.links], settings.keys.size_bits)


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
