"""Replaces the clocks and the sources of randomness. Other threads of the real process keep the real ones."""

import inspect
import os
import random
import time
from collections.abc import Callable
from datetime import datetime, tzinfo
from functools import cache
from threading import get_ident
from types import ModuleType
from typing import Any

from pysyncobj import syncobj

from qkms_chaos.simulation.agenda import Agenda
from qkms_chaos.simulation.cluster.runtime.loop import MONOTONIC_ORIGIN_S
from qkms_chaos.simulation.cluster.runtime.patches import Patches
from qkms_chaos.simulation.cluster.runtime.process import CURRENT

EPOCH_S = 1_800_000_000
"""In 2027: the version numbers of a new history follow the clock only from 2026 on."""
"""The true wall time at which every run begins."""


def replace_clocks(patches: Patches, agenda: Agenda) -> None:
    """All processes share the monotonic clock; each machine has its own wall clock."""

    def read_monotonic() -> float:
        return MONOTONIC_ORIGIN_S + agenda.now

    def read_wall() -> float:
        process = CURRENT.get()
        return EPOCH_S + agenda.now + (process.machine.clock_error_s if process else 0.0)

    _replace(patches, time, "monotonic", read_monotonic)
    _replace(patches, time, "perf_counter", read_monotonic)
    _replace(patches, time, "thread_time", lambda: 0.0)
    _replace(patches, time, "time", read_wall)
    _replace(patches, time, "time_ns", lambda: int(read_wall() * 1e9))
    patches.patch(syncobj, "monotonicTime", read_monotonic)
    patches.substitute(datetime, _Datetime, where=_asks_for_now)


def replace_randomness(patches: Patches, make_rng: Callable[[str], random.Random]) -> None:
    """Seeds everything but OpenSSL, whose keys and signatures do not influence what a program does next."""
    secrets = make_rng("bytes")
    seeds = make_rng("generators")
    seed = random.Random.seed
    patches.patch(syncobj, "random", make_rng("library"))
    _replace(patches, os, "urandom", secrets.randbytes)
    patches.patch(random, "_urandom", os.urandom)
    thread = get_ident()

    def seed_from_run(rng: random.Random, a: Any = None, version: int = 2) -> None:
        seed(rng, seeds.random() if a is None and get_ident() == thread else a, version)

    patches.patch(random.Random, "seed", seed_from_run)


def _replace(patches: Patches, module: object, name: str, simulated: Callable[..., Any]) -> None:
    real = getattr(module, name)
    threads = {get_ident()}

    def call(*arguments: object) -> Any:
        return (simulated if get_ident() in threads else real)(*arguments)

    patches.callback(threads.clear)  # a module that is imported during the run may keep `call`
    patches.patch(module, name, call)
    patches.substitute(real, call)


@cache
def _asks_for_now(module: object) -> bool:
    """Whether a module calls `datetime.now`, and so needs the simulated class.

    Other modules keep the real class, because they may compare types with it.
    """
    return isinstance(module, ModuleType) and "datetime.now(" in inspect.getsource(module)


class _AnyDatetime(type):
    def __instancecheck__(cls, instance: object) -> bool:
        return isinstance(instance, datetime)


class _Datetime(datetime, metaclass=_AnyDatetime):
    """`datetime.now` asks the operating system, not `time.time`. Creates only instances of the real class."""

    def __new__(cls, *arguments: Any, **named: Any) -> Any:
        return datetime(*arguments, **named)

    @classmethod
    def now(cls, tz: tzinfo | None = None) -> Any:
        return datetime.fromtimestamp(time.time(), tz)
