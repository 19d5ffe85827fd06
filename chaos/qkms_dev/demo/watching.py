"""Watches a cluster during the tour: who leads, which links work, which root is active, how fast calls are."""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial

from qkms_client.errors import QkmsError
from qkms_client.types import LinkState, NodeStatus
from qkms_dev.cluster.world import World

CALL_S = 0.04
KEY = "heartbeat"


@dataclass(frozen=True)
class NodeSample:
    """A sample of a node's state. `role` is `down` while it does not answer."""

    at_s: float
    node: str
    role: str
    root: str = ""


@dataclass(frozen=True)
class LinkSample:
    """A sample of a QKD link's state: `up`, `cut`, or `empty` for an intact link that offers no keys."""

    at_s: float
    ends: tuple[str, str]
    state: str


@dataclass(frozen=True)
class Call:
    """One encryption and its start time. `took_s` is None if it failed."""

    at_s: float
    took_s: float | None


@dataclass(frozen=True)
class Step:
    """A step of the tour."""

    title: str
    result: str
    begun_s: float
    ended_s: float
    succeeded: bool


@dataclass
class Record:
    """All samples, with times from the start of the tour."""

    begun: float = field(default_factory=time.monotonic)
    nodes: tuple[str, ...] = ()
    samples: list[NodeSample] = field(default_factory=list)
    links: list[LinkSample] = field(default_factory=list)
    calls: list[Call] = field(default_factory=list)
    steps: list[Step] = field(default_factory=list)

    def now_s(self) -> float:
        """Seconds since the beginning."""
        return time.monotonic() - self.begun


@contextmanager
def watched(world: World, record: Record) -> Iterator[None]:
    """Adds to the record until the end of the block."""
    record.nodes = world.nodes
    ended = threading.Event()
    samplers: list[tuple[Callable[[World, Record], None], float]] = [
        (_sample_processes, 0.03),
        (_sample_links, 0.1),
    ]
    # Each node on its own, because one that is down keeps its caller waiting.
    samplers += [(partial(_sample_node, node=node), 0.1) for node in world.nodes]
    threads = [
        threading.Thread(target=_repeat, args=(sampler, pause_s, world, record, ended))
        for sampler, pause_s in samplers
    ]
    threads.append(threading.Thread(target=_call, args=(world, record, ended)))
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        ended.set()
        for thread in threads:
            thread.join()


def _repeat(
    sampler: Callable[[World, Record], None], pause_s: float, world: World, record: Record, ended: threading.Event
) -> None:
    while not ended.wait(pause_s):
        sampler(world, record)
    sampler(world, record)


def _sample_node(world: World, record: Record, node: str) -> None:
    status = world.observer.status(node)
    if status is not None:
        record.samples.append(NodeSample(record.now_s(), node, status.role.name.lower(), _root(status)))


def _sample_processes(world: World, record: Record) -> None:
    """Records a dead process at once; requests notice it only after their timeouts."""
    for node in world.nodes:
        if not world.cluster.member(node).running:
            record.samples.append(NodeSample(record.now_s(), node, "down"))


def _sample_links(world: World, record: Record) -> None:
    states: dict[tuple[str, str], bool] = {}
    for node in world.nodes:
        for link in world.observer.links(node):
            one, other = sorted((node, link.peer_node_id))
            states[one, other] = states.get((one, other), True) and link.state is not LinkState.DOWN
    for ends, offers_keys in states.items():
        state = "up" if offers_keys else "empty"
        # Nodes report a link with an empty store as down too, so their reports cannot tell which link was cut.
        if world.cluster.kme_admin.has_cut(*map(world.cluster.layout.kme_of, ends)):
            state = "cut"
        record.links.append(LinkSample(record.now_s(), ends, state))


def _root(status: NodeStatus) -> str:
    root = status.root
    return f"epoch {root.epoch}, {root.grade}" if root is not None and root.state.name == "ACTIVE" else ""


def _call(world: World, record: Record, ended: threading.Event) -> None:
    created = False
    while not ended.wait(CALL_S):
        at_s = record.now_s()
        try:
            if not created:
                world.ledger.create_key(KEY, timeout=2.0, max_staleness=timedelta(seconds=30))
                created = True
                continue
            world.ledger.encrypt(KEY, b"beat")
        except QkmsError:
            if created:
                record.calls.append(Call(at_s, None))
        else:
            record.calls.append(Call(at_s, record.now_s() - at_s))
