"""Runs the console on loopback until it is interrupted."""

import asyncio
import socket
import webbrowser
from collections.abc import Callable

import uvicorn
from fastapi import FastAPI
from nicegui import ui

from qkms_client.aio.client import AsyncClient
from qkms_client.console import cluster, links
from qkms_client.console.access import page as access
from qkms_client.console.audit import page as audit
from qkms_client.console.frame import approvals
from qkms_client.console.gate import Gate
from qkms_client.console.keys import key_list
from qkms_client.console.keys import page as keys
from qkms_client.console.map import page as overview
from qkms_client.console.polling.monitor import Monitor
from qkms_client.profile import Profile

HOST = "127.0.0.1"


async def serve(profile: Profile, port: int, open_browser: bool, announce: Callable[[str], None]) -> None:
    """Serves until cancelled or interrupted. `announce` receives the link; `open_browser`: open it in a browser,
    too.

    Port 0 selects a free one. Raises OSError.
    """
    with socket.create_server((HOST, port)) as listener:
        async with AsyncClient(profile) as client:
            if profile.login is not None:  # it names the nodes to poll
                await client.login()
            client.wait_for_approvals(approvals.announce)
            monitor = Monitor(client)
            app = FastAPI(docs_url=None, redoc_url=None, openapi_url=None)
            for page in (overview, links, key_list, keys, access, audit, cluster):
                page.add_page(monitor)
            ui.run_with(app, title="qkms console", dark=None, show_welcome_message=False, tailwind=True)
            gate = Gate(app, f"{HOST}:{listener.getsockname()[1]}")
            settings = uvicorn.Config(gate, log_level="warning", server_header=False, lifespan="on")
            server = uvicorn.Server(settings)
            polling = asyncio.create_task(monitor.run())
            # Without it, the pages would go on showing old states.
            polling.add_done_callback(lambda _: setattr(server, "should_exit", True))
            announce(gate.link)
            if open_browser:
                webbrowser.open(gate.link)
            try:
                await server.serve(sockets=[listener])
                if polling.done():
                    polling.result()
            finally:
                polling.cancel()
