"""The ends of a tunnel as agents on threads, with in-memory targets and a clock controlled by the test."""

import threading
from collections.abc import Callable
from typing import Any

from basics.clocks import ManualClock
from qkms_client import Client
from qkms_client.agent.agent import Agent
from qkms_client.agent.rotation import AgreedKey, Tunnel
from qkms_client.agent.target import Target, TargetFailed
from qkms_client.testing import MemoryServer
from qkms_dev.cluster.waits import patient

OFFERING = "spiffe://qkms.dev/service/a"
JOINING = "spiffe://qkms.dev/service/b"
PERIOD_S = 1.0  # by the ends' clock, which only the test advances


class Memory(Target):
    """A target that keeps the installed keys. `begins`: overrides which end begins; None: the offering one."""

    def __init__(
        self,
        *,
        begins: bool | None = None,
        missing: bool = False,
        on_install: Callable[[], None] = lambda: None,
    ) -> None:
        self.keys: list[AgreedKey] = []
        self.began: list[bool] = []
        self.lost = ""
        self.keeps_losing = False
        self.fails = False
        self.missing = missing
        self.idle = False
        self._begins = begins
        self._on_install = on_install

    def check(self) -> None:
        if self.missing:
            raise TargetFailed("there is no such interface")

    def begins(self, *, offers: bool) -> bool:
        return offers if self._begins is None else self._begins

    def install(self, key: AgreedKey) -> None:
        self._on_install()
        if self.fails:
            raise TargetFailed("the interface is gone")
        if not self.keeps_losing:
            self.lost = ""
        self.keys.append(key)

    def activate(self, *, begins: bool) -> bool:
        if self.idle:
            raise TargetFailed("the tunnel still uses the previous key")
        self.began.append(begins)
        return len(self.began) > 1

    def diagnose(self, key: AgreedKey) -> str:
        return self.lost


class End:
    """One agent on its own thread. `patience_s`: how long it waits for the other end, on an idle machine."""

    def __init__(
        self, server: MemoryServer, name: str, tunnel: str, target: Any, clock: ManualClock, patience_s: float
    ) -> None:
        self.events: list[tuple[str, dict[str, Any]]] = []
        self.target = target
        self.in_step: bool | None = None
        own, peer = (OFFERING, JOINING) if name == "a" else (JOINING, OFFERING)
        self.client: Client = server.client(name)
        self.agent = Agent(
            self.client,
            Tunnel(tunnel, own, peer),
            target,
            period_s=PERIOD_S,
            attempt_s=patient(patience_s),
            report=lambda event, **fields: self.events.append((event, fields)),
            now_s=clock,
        )
        self._thread = threading.Thread(target=self._run, daemon=True)

    def _run(self) -> None:
        self.in_step = self.agent.run()

    def __enter__(self) -> End:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.agent.stop.set()
        self._thread.join()
        self.client.close()

    def said(self, event: str) -> list[dict[str, Any]]:
        """The fields of each event of this name."""
        return [fields for name, fields in self.events if name == event]

    def problems(self) -> list[str]:
        """Problems reported by the agent, including things it waited for."""
        return [fields["problem"] for _, fields in self.events if "problem" in fields]
