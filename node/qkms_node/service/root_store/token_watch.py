"""Probes a node's PKCS #11 token, so that a lost session is noticed before a rotation needs it."""

import asyncio
from collections.abc import Callable

import structlog

from qkms_node.service.root_store.roots import RootStore

log = structlog.get_logger(__name__)

PERIOD_S = 5.0


async def watch_token(roots: RootStore, on_change: Callable[[], None]) -> None:
    """Runs forever. Logs and calls `on_change` when the token fails, and when it works again."""
    reported = ""
    while True:
        problem = roots.token_problem
        if problem != reported:
            reported = problem
            if problem:
                log.error("seal.token_failed", reason=problem)
            elif not roots.sealed:
                log.warning("seal.token_recovered")
            on_change()
        await asyncio.sleep(PERIOD_S)
        await roots.check_token()
