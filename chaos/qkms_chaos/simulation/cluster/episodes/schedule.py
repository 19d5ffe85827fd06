"""Draws the episodes of a run from a random subset of their kinds, so that rare combinations get their turn.

A kind with the weight 0 is a special episode, which is added to a share of the runs. A slow disk delays only the
syncs of Raft and of the audit log.
"""

import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial

from qkms_chaos.simulation.cluster.episodes import (
    clients,
    copies,
    disasters,
    encryptors,
    keys,
    late_changes,
    machines,
    members,
    minority,
    network,
    operators,
    partners,
    revocations,
    sites,
    witnesses,
)
from qkms_chaos.simulation.cluster.episodes.context import EpisodeContext
from qkms_chaos.simulation.cluster.plan import Plan

LAST_START_S = 22.0
LEADER = -1

Kinds = dict[str, tuple[float, Callable[[EpisodeContext], Awaitable[None]]]]
"""By name: the weight, and the function that plays it."""

FAULTS: Kinds = {
    "isolate": (6, network.isolate),
    "lose-site": (2, sites.lose_site),
    "partition": (2, network.partition),
    "reset-connections": (0.7, network.reset_connections),
    "break-calls": (1, network.break_calls),
    "cancel-calls": (1, network.cancel_calls),
    "crash": (2, machines.crash),
    "crash-at-write": (1.5, machines.crash_at_write),
    "restart": (1, machines.restart),
    "lose-power": (1.5, machines.lose_power),
    "pause": (1, machines.pause),
    "step-clock": (1.5, machines.step_clock),
    "fill-disk": (1, machines.fill_disk),
    "lose-root-store": (1.5, machines.lose_root_store),
    "lose-disk": (1.5, machines.lose_disk),
    "revert-disk": (1, machines.revert_disk),
    "seal": (2, operators.seal),
}
KME_FAULTS: Kinds = {
    kind: (weight, partial(network.disturb_kme, kind))
    for kind, weight in {
        "kme-outage": 1.5,
        "kme-crash": 1,
        "kme-lost-response": 1.5,
        "kme-repeated-response": 1.5,
        "kme-empty": 1,
        "fibre-cut": 0.5,
    }.items()
} | {"lose-collected-key": (2, network.lose_collected_key), "cut-and-rotate": (2, sites.cut_and_rotate)}
WORK: Kinds = {
    "change-keys": (7, keys.change_keys),
    "change-policy": (2, keys.change_policy),
    "contend": (1, keys.contend),
    "stage-version": (1, keys.stage_version),
    "restart-job": (1.5, keys.restart_job),
    "open-session": (1, keys.open_session),
    "rotate-root": (3, operators.rotate_root),
    "set-recovery-key": (0.6, operators.set_recovery_key),
    "transfer-leadership": (0.7, operators.transfer_leadership),
    "add-member": (1.3, members.add_member),
    "remove-member": (1, members.remove_member),
    "replace-member": (1.3, members.replace_member),
}
SITE_WORK: Kinds = {
    "change-links": (1.5, sites.change_links),
    "prefer-site": (0.7, sites.prefer_site),
    "declare-policy": (0.7, sites.declare_policy),
}
DISASTERS: Kinds = {"restore": (1, disasters.restore), "continue-alone": (1, disasters.continue_alone)}
KINDS = FAULTS | KME_FAULTS | WORK | SITE_WORK | DISASTERS | {"save-backup": (0, disasters.save_backup)}
KINDS["rotate-gradually"] = 0, keys.rotate_gradually
KINDS["restore-twice"] = 0, disasters.restore_twice
KINDS["seal-node-in-use"] = 0, clients.seal_node_in_use
KINDS["lose-minority"] = 0, minority.lose_minority
KINDS["withhold-tokens"] = 0, clients.withhold_tokens
KINDS["cut-then-lose-site"] = 0, witnesses.cut_then_lose_site
KINDS["slow-disks"] = 0, machines.slow_disks
KINDS["run-copy"] = 0, copies.run_copy
KINDS["outlive-refusal"] = 0, late_changes.outlive_refusal
KINDS["rekey"] = 0, encryptors.rekey
KINDS["rekey-beside-hung-node"] = 0, encryptors.rekey_beside_hung_node
KINDS["share-key"] = 0, partners.share_key
KINDS["revoke-principal"] = 0, revocations.revoke_principal
KINDS["replace-ca"] = 0, operators.replace_ca
KINDS["forge-frames"] = 0, witnesses.forge_frames
KINDS |= {kind: (0, partial(revocations.revoke_certificates, n)) for n, kind in enumerate(revocations.KINDS)}
_COUNT_VERSIONS = ("contend", "stage-version")
"""Episodes that do not follow a disaster, because their checks of linearizability know only one history."""


@dataclass(frozen=True)
class Episode:
    """One episode of a run.

    A phase begins when the episodes of the previous phase have ended. Each disaster has a phase to itself.

    Attributes:
        start: The seconds from the beginning of its phase.
        member: The position of its node among the members at that time, or LEADER.
    """

    number: int
    start: float
    kind: str
    seconds: float
    member: int
    phase: int = 0

    def __str__(self) -> str:
        who = "the leader" if self.member == LEADER else f"member {self.member}"
        phase = f" of phase {self.phase}" if self.phase else ""
        return f"episode {self.number}: {self.kind} at {self.start:.2f} s{phase} for {self.seconds:.2f} s, {who}"


def draw_episodes(rng: random.Random, plan: Plan) -> list[Episode]:
    """Draws the faults and the work of a run.

    Faults often overlap, on the same node or another, and most come with work that they can disturb.
    """
    faults = _draw_subset(rng, FAULTS | (KME_FAULTS if plan.has_kmes else {}))
    work = _draw_subset(rng, WORK | (SITE_WORK if plan.sites else {})) | {"change-keys": WORK["change-keys"][0]}
    first = 0.0 if rng.random() < 0.15 else 4.0 + plan.election_timeout_ms / 300  # during the bootstrap, or after
    grows = plan.nodes < 3 and rng.random() < 0.6
    drawn = [(first, "add-member", 1.0, LEADER)] * plan.spares if grows else []
    start = first
    member = LEADER
    # Some runs have few faults: in the others, a later episode may repair what an earlier one has broken.
    for number in range(rng.randint(1, 3) if rng.random() < 0.35 else rng.randint(4, 12)):
        is_close = number > 0 and rng.random() < 0.45
        start = start + 10 ** rng.uniform(-2, 0.5) if is_close else rng.uniform(first, LAST_START_S)
        if not is_close or rng.random() < 0.7:
            member = LEADER if rng.random() < 0.3 else rng.randrange(len(plan.machines))
        kind = _choose(rng, faults)
        seconds = rng.uniform(0.05, 2) if rng.random() < 0.3 else rng.uniform(2, 8)
        drawn.append((start, kind, seconds, member))
        for _ in range(rng.choice((0, 1, 1, 2, 2))):
            begin = max(0.0, start + rng.choice((-1, 1, 1)) * 10 ** rng.uniform(-2.5, 0))
            job = "rotate-root" if kind in KME_FAULTS and rng.random() < 0.6 else _choose(rng, work)
            drawn.append(
                (begin, job, seconds / 2, member if rng.random() < 0.5 else rng.randrange(len(plan.machines)))
            )
    return [Episode(number, *episode) for number, episode in enumerate(sorted(drawn))]


def add_disasters(rng: random.Random, plan: Plan, episodes: list[Episode]) -> list[Episode]:
    """Gives some runs one or two disasters, each with backups before it, and a few more episodes after it."""
    drawn: list[tuple[float, str, float, int, int]] = []
    for phase in range(1, 2 * rng.choices((0, 1, 2), (70, 22, 8))[0], 2):
        drawn += [(rng.uniform(0, LAST_START_S / phase), "save-backup", 0.0, LEADER, phase - 1)] * rng.randint(
            0, 1
        )
        member = rng.randrange(len(plan.machines))
        drawn.append((rng.uniform(0, 2), rng.choice(list(DISASTERS)), rng.uniform(0.5, 5), member, phase))
        later = [each for each in draw_episodes(rng, plan) if each.kind not in _COUNT_VERSIONS][
            : rng.randint(1, 6)
        ]
        first = min((each.start for each in later), default=0.0)
        drawn += [(each.start - first, each.kind, each.seconds, each.member, phase + 1) for each in later]
    return [*episodes, *(Episode(number, *episode) for number, episode in enumerate(drawn, len(episodes)))]


def add_lead_times(rng: random.Random, episodes: list[Episode]) -> list[Episode]:
    """Gives some runs a key with a lead time, which is changed throughout. The others keep their quiet spells."""
    if rng.random() >= 0.3:
        return episodes
    ends = {each.phase: each.start + each.seconds for each in sorted(episodes, key=lambda e: e.start + e.seconds)}
    drawn = [(0.0, "rotate-gradually", end, LEADER, phase) for phase, end in sorted(ends.items()) if not phase % 2]
    return [*episodes, *(Episode(number, *episode) for number, episode in enumerate(drawn, len(episodes)))]


def add_recovery_keys(rng: random.Random, plan: Plan, episodes: list[Episode]) -> list[Episode]:
    """Gives some runs with QKD a recovery key and a backup to it, and replaces the key in half of those."""
    if not plan.has_kmes or rng.random() >= 0.4:
        return episodes
    starts = sorted(rng.uniform(0, LAST_START_S) for _ in range(rng.randint(1, 2)))
    drawn = enumerate(starts, len(episodes))
    return [*episodes, *(Episode(number, start, "set-recovery-key", 0.0, LEADER) for number, start in drawn)]


def add_witness_faults(rng: random.Random, plan: Plan, episodes: list[Episode]) -> list[Episode]:
    """Lets every witness forge frames, and cuts off and loses the leader's site in most of these runs."""
    if not plan.topology.witnesses:
        return episodes
    drawn = [(rng.uniform(3, LAST_START_S), "forge-frames", rng.uniform(3, 15), LEADER)]
    if rng.random() < 0.7:
        start = rng.uniform(5, LAST_START_S)
        seconds = rng.choice((3, 8, 8, 30))
        drawn += [(start, "cut-then-lose-site", seconds, LEADER), (start, "change-keys", 3.0, LEADER)]
    return [*episodes, *(Episode(number, *episode) for number, episode in enumerate(drawn, len(episodes)))]


def add_encryptors(rng: random.Random, plan: Plan, episodes: list[Episode]) -> list[Episode]:
    """Lets encryptors rekey in every run with QKD, once close to another episode. Half have a partner too."""
    if not plan.has_kmes:
        return episodes
    first = [each.start for each in episodes if not each.phase]
    drawn = [(rng.uniform(0, LAST_START_S), "rekey"), (max(0.0, rng.choice(first) - rng.uniform(0, 1)), "rekey")]
    for kind, share in (("share-key", 0.5), ("rekey-beside-hung-node", 0.3)):
        if rng.random() < share:
            drawn.append((rng.uniform(0, LAST_START_S), kind))
    numbered = enumerate(drawn, len(episodes))
    return [*episodes, *(Episode(number, *each, rng.uniform(1, 4), LEADER) for number, each in numbered)]


def add_token_faults(rng: random.Random, plan: Plan, episodes: list[Episode]) -> list[Episode]:
    """Leaves the pod of most runs with logins without a fresh token, often for longer than its certificate."""
    if not plan.logins or rng.random() >= 0.7:
        return episodes
    start = rng.uniform(0, LAST_START_S)
    seconds = rng.uniform(3, 15)
    return [*episodes, Episode(len(episodes), start, "withhold-tokens", seconds, LEADER)]


def add_failover(rng: random.Random, episodes: list[Episode]) -> list[Episode]:
    """Ends some runs, and all with a disaster, by sealing the node that a client uses; some after two restores."""
    last = max(each.phase for each in episodes)
    draw = rng.random()
    if draw >= 0.2 and not last:
        return episodes
    kind = "restore-twice" if draw < 0.1 else "seal-node-in-use"
    return [*episodes, Episode(len(episodes), 0.0, kind, rng.uniform(0.5, 5), LEADER, last + 1)]


def add_lost_minority(rng: random.Random, episodes: list[Episode]) -> list[Episode]:
    """Ends some runs with the loss of a minority, in a phase of its own."""
    if rng.random() >= 0.25:
        return episodes
    phase = max(each.phase for each in episodes) + 1
    return [*episodes, Episode(len(episodes), 0.0, "lose-minority", 0.0, rng.choice((LEADER, 0, 1)), phase)]


def add_copy(rng: random.Random, plan: Plan, episodes: list[Episode]) -> list[Episode]:
    """Ends some runs with a copy of a member beside the cluster, in a phase of its own."""
    if rng.random() >= 0.1:
        return episodes
    phase = max(each.phase for each in episodes) + 1
    return [*episodes, Episode(len(episodes), 0.0, "run-copy", 0.0, rng.randrange(len(plan.machines)), phase)]


def add_late_change(rng: random.Random, episodes: list[Episode]) -> list[Episode]:
    """Ends some runs with a change whose first attempt outlives the refusal of its retry, in a phase of its
    own."""
    if rng.random() >= 0.3:
        return episodes
    phase = max(each.phase for each in episodes) + 1
    return [*episodes, Episode(len(episodes), 0.0, "outlive-refusal", 0.0, LEADER, phase)]


def add_nearby(
    rng: random.Random, episodes: list[Episode], kind: str, *, lead_s: float, lasts_s: tuple[float, float]
) -> list[Episode]:
    """Adds an episode of this kind to some runs. It begins up to `lead_s` before an episode of the first phase."""
    if rng.random() >= 0.25:
        return episodes
    near = rng.choice([each for each in episodes if not each.phase])
    start = max(0.0, near.start - rng.uniform(0, lead_s))
    return [*episodes, Episode(len(episodes), start, kind, rng.uniform(*lasts_s), near.member)]


def add_revocations(rng: random.Random, episodes: list[Episode]) -> list[Episode]:
    """Lets some runs revoke certificates, each time close to another episode that is no disaster."""
    others = [each for each in episodes if each.phase % 2 == 0]
    if not others or rng.random() >= 0.25:
        return episodes
    drawn = [(kind, rng.choice(others)) for kind in revocations.KINDS[: rng.randint(1, len(revocations.KINDS))]]
    return episodes + [
        Episode(number, max(0.0, near.start + rng.uniform(-0.5, 0.5)), kind, 0.0, near.member, near.phase)
        for number, (kind, near) in enumerate(drawn, len(episodes))
    ]


def _draw_subset(rng: random.Random, kinds: Kinds) -> dict[str, float]:
    share = rng.choice((0.25, 0.5, 1.0))
    chosen = {name: weight for name, (weight, _) in kinds.items() if rng.random() < share}
    return chosen or {name: weight for name, (weight, _) in kinds.items()}


def _choose(rng: random.Random, weights: dict[str, float]) -> str:
    return rng.choices(list(weights), list(weights.values()))[0]
