"""Generates random schedules of faults, each ended before the next; a seed always gives the same one. Pure."""

import random
from collections.abc import Sequence

from qkms_chaos.faults.kinds import (
    LEADER,
    AnyFault,
    Bridge,
    Halves,
    HealNetwork,
    HonestKmes,
    Isolate,
    Kill,
    KillAll,
    KillKme,
    KmeLies,
    Limit,
    OneWay,
    Pause,
    QuantumFault,
    Reset,
    Revive,
    Slow,
)
from qkms_chaos.faults.schedule import Step


def random_schedule(
    seed: int, nodes: Sequence[str], seconds: float, kinds: Sequence[str], well_s: float = 2.0
) -> list[Step]:
    """Faults of these kinds (keys of MAKERS) for `seconds`, each ended before the next begins.

    `well_s`: average time without faults after each.
    """
    rng = random.Random(seed)  # noqa: S311
    steps: list[Step] = []
    at = well_s / 2
    while at < seconds - well_s:
        faults, lasts = MAKERS[rng.choice(kinds)](rng, nodes)
        lasts = min(lasts, seconds - at)
        for share, fault in faults:
            steps.append(Step(round(at + share * lasts, 2), fault))
        at += lasts + rng.uniform(well_s / 2, well_s * 3 / 2)
    return sorted(steps, key=lambda step: step.at_s)


LIES: tuple[dict[str, bool | float], ...] = (
    {"wrong_key": True},
    {"exhausted": True},
    {"slow_s": 2.0},
    {"clock_s": 2 * 86_400.0},
    {"clock_s": -2 * 86_400.0},
    {"redeliver": True},
)
"""The faults of a whole KME. A wrong clock is off by two days, more than the maximum age of a usable key."""

Made = tuple[list[tuple[float, AnyFault]], float]
"""The faults of an episode, and its duration in seconds.

Each fault comes with the share of that duration at which it begins. The last one heals the others.
"""


def _with_recovery(fault: AnyFault, mending: AnyFault, lasts: float) -> Made:
    return [(0.0, fault), (1.0, mending)], lasts


def _one(rng: random.Random, nodes: Sequence[str]) -> str:
    return rng.choice((LEADER, *nodes))


def _isolate(rng: random.Random, nodes: Sequence[str]) -> Made:
    return _with_recovery(Isolate(_one(rng, nodes)), HealNetwork(), rng.uniform(1, 5))


def _halves(rng: random.Random, nodes: Sequence[str]) -> Made:
    side = tuple(sorted(rng.sample(list(nodes), len(nodes) // 2)))
    return _with_recovery(Halves(side), HealNetwork(), rng.uniform(1, 5))


def _one_way(rng: random.Random, nodes: Sequence[str]) -> Made:
    return _with_recovery(OneWay(_one(rng, nodes)), HealNetwork(), rng.uniform(1, 5))


def _bridge(rng: random.Random, nodes: Sequence[str]) -> Made:
    return _with_recovery(Bridge(rng.choice(list(nodes))), HealNetwork(), rng.uniform(1, 5))


def _flapping(rng: random.Random, nodes: Sequence[str]) -> Made:
    node = _one(rng, nodes)
    turns = rng.randint(3, 8)
    faults: list[tuple[float, AnyFault]] = []
    for turn in range(turns):
        faults += [(turn / turns, Isolate(node)), ((turn + 0.5) / turns, HealNetwork())]
    return faults, rng.uniform(0.3, 1.0) * turns


def _slow(rng: random.Random, _: Sequence[str]) -> Made:
    return _with_recovery(Slow(rng.randint(2, 20), rng.randint(0, 5)), HealNetwork(), rng.uniform(2, 6))


def _limit(rng: random.Random, nodes: Sequence[str]) -> Made:
    return _with_recovery(Limit(rng.choice(list(nodes)), rng.randint(20, 400)), HealNetwork(), rng.uniform(2, 6))


def _reset(rng: random.Random, _: Sequence[str]) -> Made:
    return [(0.0, Reset())], 0.5


def _kill(rng: random.Random, nodes: Sequence[str]) -> Made:
    return _with_recovery(Kill(_one(rng, nodes)), Revive(), rng.uniform(0.5, 4))


def _kill_all(rng: random.Random, _: Sequence[str]) -> Made:
    return _with_recovery(KillAll(), Revive(), rng.uniform(0.2, 2))


def _pause(rng: random.Random, nodes: Sequence[str]) -> Made:
    return _with_recovery(Pause(_one(rng, nodes)), Revive(), rng.uniform(0.5, 4))


def _kme(rng: random.Random, nodes: Sequence[str]) -> Made:
    return _with_recovery(KillKme(rng.choice(list(nodes))), Revive(), rng.uniform(1, 4))


def _quantum(rng: random.Random, nodes: Sequence[str]) -> Made:
    one, other = rng.sample(list(nodes), 2)
    switches: dict[str, bool | float] = rng.choice([{"cut": True}, {"intercept_resend": 0.6}])
    return _with_recovery(QuantumFault(one, other, switches), QuantumFault(one, other, {}), rng.uniform(1, 6))


def _lie(rng: random.Random, nodes: Sequence[str]) -> Made:
    return _with_recovery(KmeLies(_one(rng, nodes), dict(rng.choice(LIES))), HonestKmes(), rng.uniform(1, 6))


MAKERS = {
    "isolate": _isolate,
    "halves": _halves,
    "one-way": _one_way,
    "bridge": _bridge,
    "flapping": _flapping,
    "slow": _slow,
    "limit": _limit,
    "reset": _reset,
    "kill": _kill,
    "kill-all": _kill_all,
    "pause": _pause,
    "kme": _kme,
    "quantum": _quantum,
    "kme-lies": _lie,
}
