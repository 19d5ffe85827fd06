"""Schedules that kill nodes and KMEs while encryptors draw and collect keys, generated from a seed. Pure.

Each turn begins with all members running. Then a new root epoch is requested, and while it is being seeded one or
more KMEs, whose keys it needs, are killed, along with one node: the leader and a follower in alternate turns.
Another epoch is requested while these are down; at the end all are restarted together. At most one node is down at
a time, so there is always a majority, except during the election after the leader's death.

Times count from the start of a turn, which is the end of the previous one. On a slow machine, where restarts take
long, the load therefore lasts longer, and all members still run between two kills.
"""

import random
from collections.abc import Sequence

from qkms_chaos.faults.kinds import FOLLOWER, LEADER, AnyFault, AskRoot, Kill, KillKme, Revive
from qkms_chaos.faults.nemesis import Happened
from qkms_chaos.faults.schedule import Step

TURN_S = 6.0
BEGINS, ASKS_AGAIN, REVIVES = 0.5, 0.8, 1.0
"""The share of a turn after which each step comes."""
SEEDED_S = 0.3
"""Approximate time to seed a requested epoch, during which KMEs are killed."""

KILLED = str(Kill(""))
"""The end of the text of every kill."""


def plan_kills(seed: int, nodes: Sequence[str], seconds: float) -> list[list[Step]]:
    """One turn for each six seconds, at least one; a seed always gives the same turns."""
    rng = random.Random(f"killings {seed}")  # noqa: S311
    turns = max(1, round(seconds / TURN_S))
    return [_turn(rng, nodes, seconds / turns, FOLLOWER if turn % 2 else LEADER) for turn in range(turns)]


def _turn(rng: random.Random, nodes: Sequence[str], lasts: float, killed_node: str) -> list[Step]:
    faults: list[tuple[float, AnyFault]] = [(BEGINS * lasts, AskRoot())]
    for node in rng.sample(nodes, rng.randint(1, len(nodes))):
        faults.append((BEGINS * lasts + rng.uniform(0, SEEDED_S), KillKme(node)))
    faults += [
        (rng.uniform(BEGINS, ASKS_AGAIN) * lasts, Kill(killed_node)),
        (ASKS_AGAIN * lasts, AskRoot()),
        (REVIVES * lasts, Revive()),
    ]
    return sorted((Step(round(at, 2), fault) for at, fault in faults), key=lambda step: step.at_s)


def killed_members(happened: Sequence[Happened]) -> list[str]:
    """The killed members in order: nodes by name, KMEs as "the KME of" their node."""
    return [one.text.removesuffix(KILLED) for one in happened if one.text.endswith(KILLED) and not one.problem]
